import type { Fence } from "../../runtime/container/fence.ts";
import type { RuntimeCheck } from "../../runtime/container/runtime_check.ts";
import type { Ballast } from "../../runtime/ballast.ts";
import type { HeldSpace } from "../../runtime/held_space.ts";
import type { ContainerEngine } from "../../runtime/engine.ts";
import type { Log } from "../../runtime/lib/log.ts";
import type { ContainerNetworks } from "../../runtime/network/mod.ts";
import type { DomainNetwork } from "../certificates/domain_check.ts";
import type { NameServer } from "../discovery/name_server.ts";
import type { Images } from "../images/images.ts";
import type { RotatableIdentity } from "../beacon/identity_file.ts";
import type { Proxy } from "../proxy/mod.ts";
import type { NodeKeys } from "./keys.ts";

/** Dependencies of a node; replaced in tests. */
export interface NodeParts extends NodeKeys {
  engine: ContainerEngine;
  /** Result of the check whether the engine can start containers; absent if it always can. */
  runtimeCheck?: Readonly<Pick<RuntimeCheck, "failure" | "hasResult">>;
  images: Images;
  /** Ends workloads whose volumes have lost their lease. */
  fence: Fence;
  proxy: Proxy;
  /** Container network, on which the private networks of workloads are based; absent if private networks are not supported. */
  networks?: Pick<ContainerNetworks, "gateway" | "setVirtualAddresses">;
  /** Name server of the containers, which needs {@linkcode NodeParts.networks}. */
  nameServer?: Pick<NameServer, "resolveBy">;
  /** Disk space for the time when the disk is full; absent for none. */
  ballast?: Ballast;
  /** Holds a part of the disk's reserve; absent for none. */
  heldSpace?: HeldSpace;
  identity: RotatableIdentity;
  /** Registers a listener for reload requests (SIGHUP). Returns a function that removes the listener. */
  onReload?: (listener: () => void) => () => void;
  /** Token that API clients must send; absent if the API requires no authentication. */
  token?: string;
  version: string;
  /** Clock for schedules and certificates, milliseconds since the epoch; `Date.now` by default. */
  scheduleClock?: () => number;
  /** Network access for the check of domains; {@linkcode DOMAIN_NETWORK} by default. */
  domainNetwork?: DomainNetwork;
  /** Stops the agent, for example after `hypercore leave`. */
  stop?: () => void;
  log: Log;
}
