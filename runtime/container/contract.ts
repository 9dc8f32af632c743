import type { RuntimeCatalog } from "../catalog/mod.ts";
import type { EnsureOptions, ImageHealthcheck } from "../image/mod.ts";
import type { RamFiles } from "../files/ram_files.ts";
import type { ContainerIo } from "../io/mod.ts";
import type { Network } from "../network/mod.ts";
import type { HostSpecBuilder } from "../oci/mod.ts";
import type { FolderMounts } from "../volumes/folder_mounts.ts";
import type { ContainerMounts } from "../volumes/container_mounts.ts";
import type { OwnDisks } from "./own_disks.ts";
import type { TimeSlices } from "../deno/time_slices.ts";
import type { UserNamespaces } from "../userns/user_namespaces.ts";

/** Dependencies of an engine, as narrow interfaces. Implementations are provided by `runtime/mod.ts`. */
export interface EngineOptions {
  images: Images;
  network: EngineNetwork;
  specs: SpecBuilder;
  runtimes: Runtimes;
  io: Io;
  mounts: Pick<ContainerMounts, "prepare" | "find" | "writableVolumes">;
  folders: Pick<FolderMounts, "of" | "check" | "mount">;
  ownDisks: OwnDisks;
  userNamespaces: Namespaces;
  ramFiles: Pick<RamFiles, "mount" | "release" | "owners">;
  timeSlices: Pick<TimeSlices, "shorten">;
}

/** An image whose layers are unpacked into snapshots. */
export interface UnpackedImage {
  /** Canonical name, such as `docker.io/library/nginx:1`. */
  name: string;
  digest: string;
  /** Chain id of the image's layers. It is also the name of the committed snapshot on which containers are based. */
  chainId: string;
  /** The `config` object of the image configuration. */
  config: ImageConfig;
}

/** The fields of an OCI image configuration's `config` object that are needed to run a container. */
export interface ImageConfig {
  readonly User?: string;
  readonly Env?: readonly string[] | null;
  readonly Entrypoint?: readonly string[] | null;
  readonly Cmd?: readonly string[] | null;
  readonly WorkingDir?: string;
  readonly StopSignal?: string;
  /** Volumes that the image declares, keyed by mount path. */
  readonly Volumes?: Readonly<Record<string, unknown>> | null;
  readonly Healthcheck?: ImageHealthcheck;
}

/** An image store. */
export interface Images {
  /** Returns an unpacked image, pulling it if necessary. */
  ensure(reference: string, options: EnsureOptions): Promise<UnpackedImage>;
}

/** The methods of {@linkcode Network} that an engine uses. */
export type EngineNetwork = Pick<
  Network,
  "ensureHost" | "attach" | "pause" | "get" | "setRules" | "detach" | "collectGarbage"
>;

/** Creates OCI runtime specs and the files that they mount into the container. */
export type SpecBuilder = Pick<
  HostSpecBuilder,
  "build" | "renew" | "refresh" | "files" | "release" | "collectGarbage"
>;

/** Resolves runtimes by name and checks their requirements. */
export type Runtimes = Pick<RuntimeCatalog, "resolve" | "working">;

/** The methods of {@linkcode UserNamespaces} that an engine uses. */
export type Namespaces = Pick<
  UserNamespaces,
  "obstacle" | "mountDir" | "namespaceFile" | "mapIds" | "mount" | "release" | "owners"
>;

/** The methods of {@linkcode ContainerIo} that an engine uses: logs, exec and attach. */
export type Io = Pick<
  ContainerIo,
  | "attached"
  | "exitCodes"
  | "logPath"
  | "prepare"
  | "connect"
  | "logs"
  | "findLog"
  | "exec"
  | "attach"
  | "release"
  | "collectGarbage"
>;
