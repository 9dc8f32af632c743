import { Mutex } from "async-mutex";
import { create } from "@bufbuild/protobuf";
import { type ProbeTargets, ProbeTargetsSchema } from "../../../proto/gen/hypercore/v1/connectivity_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { EXPORT_PORTS } from "../../../runtime/mirror/requirements.ts";
import type { Attachments } from "../../../runtime/network/attachments.ts";
import type { PortProber } from "../../../runtime/network/probe/port_prober.ts";
import { PROBE_PORT, type ProbeNetwork } from "../../../runtime/network/probe/probe_network.ts";
import type { PrivateNetworks } from "../../network/discovery/private_networks.ts";
import type { PublishedPorts } from "../../network/ports/mod.ts";

/**
 * Maximum number of a node's published ports that one check probes with packets. For further ports, the check
 * only reads the firewall rules.
 */
export const MAX_PROBED_PORTS = 4;
/**
 * How long a workload has to respond to a probe from its own node, in milliseconds. The port of a workload
 * that does not respond is left out of the check.
 */
const WORKLOAD_MS = 300;

export interface OpenTargetsOptions {
  nodeId: string;
  attachments: Pick<Attachments, "attachProbe">;
  nameServer: Pick<PrivateNetworks, "answerProbe">;
  ports: Pick<PublishedPorts, "ownTcpPorts">;
  prober: Pick<PortProber, "probe" | "within">;
  /** Returns the address on which this node's mirrors listen. */
  mirrorHost: () => string;
  log: Log;
}

/**
 * A reference to the listeners and the test network that this node has opened for connectivity probes.
 * Disposal releases the reference.
 */
export interface TargetsInUse extends AsyncDisposable {
  targets: ProbeTargets;
  /** The test network that stands in for a workload. Absent if it could not be created. */
  network?: ProbeNetwork;
}

/**
 * The listeners and the test network that this node opens as targets for probes. Concurrent checks share
 * them, and they are closed when the last check finishes.
 */
export class OpenTargets implements AsyncDisposable {
  readonly #options: OpenTargetsOptions;
  readonly #lock = new Mutex();
  #open?: TargetsInUse;
  #uses = 0;
  #isDisposed = false;

  constructor(options: OpenTargetsOptions) {
    this.#options = options;
  }

  use(): Promise<TargetsInUse> {
    return this.#lock.runExclusive(async () => {
      if (this.#isDisposed) throw new Error("the agent is stopping");
      const open = this.#open ??= await this.#create();
      this.#uses++;
      const end = () => this.#lock.runExclusive(() => --this.#uses === 0 ? this.#close() : undefined);
      return { ...open, [Symbol.asyncDispose]: end };
    });
  }

  [Symbol.asyncDispose](): Promise<void> {
    this.#isDisposed = true;
    return this.#lock.runExclusive(() => this.#close());
  }

  /**
   * Returns a few of this node's published ports that other nodes can probe. A port qualifies if its
   * workloads respond to a probe from this node. Ports of workloads that sleep when idle are left out,
   * because probes would keep them awake.
   */
  async publishedPorts(): Promise<number[]> {
    const { ports, prober } = this.#options;
    const candidates = ports.ownTcpPorts.filter(({ targets }) => targets.every(({ canSleep }) => !canSleep));
    const answering = candidates.slice(0, MAX_PROBED_PORTS).map(
      async ({ hostPort, containerPort: port, targets }) => {
        const states = targets.map(({ address: host }) =>
          prober.probe({ host, port }, { timeoutMs: WORKLOAD_MS })
        );
        return (await Promise.all(states)).every((state) => state === "open") ? [hostPort] : [];
      },
    );
    return (await Promise.all(answering)).flat();
  }

  async #create(): Promise<TargetsInUse> {
    const { nodeId, attachments, nameServer, prober, mirrorHost } = this.#options;
    await using stack = new AsyncDisposableStack();
    const targets = create(ProbeTargetsSchema, { nodeId });
    // Listen at both ends of the mirror port range, because a firewall rule may match only a part of the
    // range.
    for (const ports of [EXPORT_PORTS, EXPORT_PORTS.toReversed()]) {
      const listener = stack.use(listenOnFirstFree(mirrorHost(), ports));
      if (listener !== undefined) targets.mirrorPorts.push(listener.addr.port);
    }
    let network: ProbeNetwork | undefined;
    try {
      const attached = stack.use(await attachments.attachProbe());
      stack.use(
        prober.within(attached.netnsPath, () => Deno.listen({ hostname: "0.0.0.0", port: PROBE_PORT })),
      );
      stack.use(nameServer.answerProbe(attached));
      [network, targets.address] = [attached, attached.address];
    } catch (error) {
      targets.omission = reasonOf(error);
    }
    const owned = stack.move();
    return { targets, network, [Symbol.asyncDispose]: () => owned.disposeAsync() };
  }

  async #close(): Promise<void> {
    const open = this.#open;
    this.#open = undefined;
    try {
      await open?.[Symbol.asyncDispose]();
    } catch (error) {
      const reason = reasonOf(error);
      this.#options.log.warn(
        "cannot remove the temporary network of a connectivity check; the next garbage collection removes it",
        { reason },
      );
    }
  }
}

/**
 * Listens on the first free port. Returns undefined if all ports are in use, or if the machine no longer has
 * the address.
 */
function listenOnFirstFree(hostname: string, ports: readonly number[]): Deno.TcpListener | undefined {
  for (const port of ports) {
    try {
      return Deno.listen({ hostname, port });
    } catch (error) {
      if (!(error instanceof Deno.errors.AddrInUse)) return undefined;
    }
  }
}
