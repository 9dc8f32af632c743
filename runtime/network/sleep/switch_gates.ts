import { Gate, type GateOptions } from "./gate.ts";
import type { QueuedPacket } from "./packet_queue.ts";

/**
 * Timeout for holding a connection to a temporarily unavailable service, in milliseconds. It applies twice:
 * until the service has a new container, and then until that container listens.
 */
export const SWITCH_WAIT_MS = 30_000;
/**
 * How long a connection to a new container that already listens is held until the container's health check
 * passes, in milliseconds. It is short, because the health check may itself depend on the waiting client.
 */
export const HEALTH_WAIT_MS = 2_000;
/**
 * Delay before connections that were held for a temporarily unavailable service are released, in
 * milliseconds. The node of the service's new container needs this time to update its firewall, and would
 * drop a packet that comes too early.
 */
export const RELEASE_DELAY_MS = 200;

/**
 * Describes which new TCP connections are held while a service is temporarily unavailable. Container
 * addresses are IPv4.
 */
export type Wait =
  /**
   * Holds connections from the containers `clients` to a service's virtual or real address. Address
   * translation happens only after they are released, so they then reach the service's new container.
   */
  | { kind: "address"; address: string; clients: readonly string[] }
  /**
   * Delays connections to `count` published ports of this node, starting at `hostPort`. Applies on the
   * addresses in `hosts`, or on all addresses if that is absent. Connections from the containers in `spared`
   * are not delayed. A connection's target container is chosen only after the delay.
   */
  | { kind: "port"; hostPort: number; count: number; hosts?: readonly string[]; spared: readonly string[] }
  /**
   * Delays connections to a newly started container on this node until it listens on the requested port. If
   * `clients` is set, connections from these containers are delayed. Otherwise connections through published
   * ports are delayed, except those from the containers in `spared`.
   */
  | {
    kind: "start";
    address: string;
    clients?: readonly string[];
    spared?: readonly string[];
    awaitsHealth?: boolean;
  };

/**
 * A rule that currently holds connections to a temporarily unavailable service, with the ports that are
 * already listening and therefore no longer held.
 */
export type ActiveWait = Wait & { listening: readonly number[] };

/**
 * The subsystem that has asked to delay connections while a service is unavailable: "names" for connections
 * to service names in private networks, "ports" for connections to published ports. Each subsystem has its
 * own list of {@linkcode Wait}s.
 */
export type WaitSource = "names" | "ports";

interface Entry {
  source: WaitSource;
  wait: Wait;
  gate: Gate;
  releasing?: ReturnType<typeof setTimeout>;
}

export interface SwitchGatesOptions {
  /** Returns the subset of the TCP ports on which a container listens. Never throws. */
  probe(address: string, ports: readonly number[]): Promise<number[]>;
  /**
   * Called when packets that had to be held may now pass, for example because a port has started listening.
   * The caller can then update the firewall to queue fewer packets.
   */
  onOpened(): void;
}

/**
 * Holds new connections to temporarily unavailable services until the services respond again. The connections
 * are grouped by {@linkcode Wait}. Disposal drops the held packets.
 */
export class SwitchGates implements Disposable {
  readonly #entries = new Map<string, Entry>();

  constructor(private readonly options: SwitchGatesOptions) {}

  /**
   * Returns the destinations whose incoming connections are currently delayed until a workload is ready. The
   * firewall must queue the packets of these connections.
   */
  active(): ActiveWait[] {
    return [...this.#entries.values()].flatMap(({ wait, gate: { state } }) =>
      state.kind === "awake"
        ? []
        : { ...wait, listening: state.kind === "waking" ? [...state.listening] : [] }
    );
  }

  /**
   * Starts holding back new connections to the temporarily unavailable services in `waits`. If connections to
   * one of them are already held, updates its entry.
   */
  add(source: WaitSource, waits: readonly Wait[]): void {
    for (const wait of waits) {
      const key = keyOf(source, wait);
      const before = this.#entries.get(key);
      clearTimeout(before?.releasing);
      this.#entries.set(key, { source, wait, gate: before?.gate ?? this.#newGate(key, wait) });
    }
  }

  /**
   * Releases the connections that are held back on behalf of `source`, except those that a rule in `waits`
   * still holds back.
   */
  retain(source: WaitSource, waits: readonly Wait[]): void {
    const kept = new Set(waits.map((wait) => keyOf(source, wait)));
    for (const [key, entry] of this.#entries) {
      if (entry.source !== source || kept.has(key)) continue;
      // If packets were held for a starting container that has now exited, drop them instead of releasing
      // them. The clients then retransmit them, and the firewall directs them to a container that is running.
      if (entry.wait.kind === "start") entry.gate[Symbol.dispose]();
      else {
        entry.releasing ??= setTimeout(() => {
          this.#entries.delete(key);
          entry.gate.open();
        }, RELEASE_DELAY_MS);
      }
    }
  }

  /**
   * Returns the gates that must release a queued packet before it is accepted. Each gate holds packets for
   * one unavailable service or starting container.
   */
  gatesOf(packet: QueuedPacket): Gate[] {
    const { address, port, isIpv6, isTranslated } = packet;
    if (isTranslated) return isIpv6 ? [] : this.#startGates(packet);
    const atAddress = isIpv6 ? [] : this.#entriesAt("address", address).map(({ gate }) => gate);
    if (atAddress.length > 0) return atAddress;
    return this.#entries.values()
      .filter(({ wait }) =>
        wait.kind === "port" && port >= wait.hostPort && port < wait.hostPort + wait.count
      )
      .map(({ gate }) => gate).toArray();
  }

  [Symbol.dispose](): void {
    for (const { gate, releasing } of this.#entries.values()) {
      clearTimeout(releasing);
      gate[Symbol.dispose]();
    }
  }

  /**
   * Returns the gates that hold back a packet until the new container to which it is addressed listens.
   * Returns none if two new containers connect to each other before they listen, because holding back the
   * packets of both would deadlock them.
   */
  #startGates({ address, client }: QueuedPacket): Gate[] {
    const [from] = client.split(":");
    const entries = this.#entriesAt("start", address);
    const isSpared = entries.some(({ wait }) => "spared" in wait && wait.spared?.includes(from));
    const areMutual = this.#entriesAt("start", from).filter(({ gate }) => gate.passFrom(address)).length > 0;
    return isSpared || areMutual ? [] : entries.map(({ gate }) => gate);
  }

  #entriesAt(kind: "start" | "address", address: string): Entry[] {
    return (["names", "ports"] as const).flatMap((source) =>
      this.#entries.get(keyOf(source, { kind, address, clients: [] })) ?? []
    );
  }

  #newGate(key: string, wait: Wait): Gate {
    const { onOpened } = this.options;
    const gate = new Gate(key, {
      timeoutMs: SWITCH_WAIT_MS,
      countsFromFirstPacket: true,
      measure: () => Promise.resolve({ inUse: 0, idleMs: 0 }),
      probe: this.#probeOf(key),
      onOpened,
      onDisposed: () => {
        this.#entries.delete(key);
        onOpened();
      },
    });
    if (wait.kind === "start") gate.release();
    else void gate.hold(() => {});
    return gate;
  }

  /**
   * Returns a function that probes a starting workload's ports. If the workload has a health check to pass,
   * the function keeps reporting the ports as closed for a short time after they open, because a database may
   * listen before it accepts queries.
   */
  #probeOf(key: string): GateOptions["probe"] {
    let listensSinceMs: number | undefined;
    return async (ports) => {
      const wait = this.#entries.get(key)?.wait;
      if (wait?.kind !== "start") return [];
      const listening = await this.options.probe(wait.address, ports);
      if (listening.length === 0 || !wait.awaitsHealth) return listening;
      listensSinceMs ??= performance.now();
      return performance.now() - listensSinceMs < HEALTH_WAIT_MS ? [] : listening;
    };
  }
}

function keyOf(source: WaitSource, wait: Wait): string {
  const place = wait.kind === "port" ? `${wait.hosts} ${wait.hostPort} ${wait.count}` : wait.address;
  return `${source} ${wait.kind} ${place}`;
}
