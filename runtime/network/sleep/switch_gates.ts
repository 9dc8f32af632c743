import { Gate, type GateOptions } from "./gate.ts";
import type { QueuedPacket } from "./packet_queue.ts";

/**
 * How long a connection waits for a service's next container, and how long that container has to start
 * listening, in milliseconds.
 */
export const SWITCH_WAIT_MS = 30_000;
/**
 * How long a connection waits for the health check of a container that already listens, in milliseconds. It
 * is short, because the check may depend on the waiting client.
 */
export const HEALTH_WAIT_MS = 2_000;
/**
 * Delay before held connections are released, in milliseconds. The new container's node needs this time to
 * admit connections, and would drop a packet that comes too early.
 */
export const RELEASE_DELAY_MS = 200;

/**
 * Describes which new TCP connections are held while a service is temporarily unavailable. Container
 * addresses are IPv4.
 */
export type Wait =
  /**
   * Holds connections from the containers `clients` to a virtual or real address. The connections are
   * translated only after the wait.
   */
  | { kind: "address"; address: string; clients: readonly string[] }
  /**
   * Holds connections to `count` ports of this node, on `hosts` or on all addresses, unless they come from
   * the containers `spared`. The connections are translated only after the wait.
   */
  | { kind: "port"; hostPort: number; count: number; hosts?: readonly string[]; spared: readonly string[] }
  /**
   * Holds connections to a new container on this node until it listens on the requested port. Applies to
   * connections from `clients`, or else to connections through published ports that do not come from
   * `spared`.
   */
  | {
    kind: "start";
    address: string;
    clients?: readonly string[];
    spared?: readonly string[];
    awaitsHealth?: boolean;
  };

/** An active wait, with the ports that are already listening and therefore no longer held. */
export type ActiveWait = Wait & { listening: readonly number[] };

/** The origin of a list of waits: private network names, or published ports. Each source has its own list. */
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
  /** Called when a gate has opened further, so that the firewall can queue fewer packets. */
  onOpened(): void;
}

/**
 * Holds connections to temporarily unavailable services, with one gate for each {@linkcode Wait}. Disposal
 * drops the held packets.
 */
export class SwitchGates implements Disposable {
  readonly #entries = new Map<string, Entry>();

  constructor(private readonly options: SwitchGatesOptions) {}

  /** Returns the waits for which the firewall must queue packets. */
  active(): ActiveWait[] {
    return [...this.#entries.values()].flatMap(({ wait, gate: { state } }) =>
      state.kind === "awake"
        ? []
        : { ...wait, listening: state.kind === "waking" ? [...state.listening] : [] }
    );
  }

  /** Begins or updates waits. */
  add(source: WaitSource, waits: readonly Wait[]): void {
    for (const wait of waits) {
      const key = keyOf(source, wait);
      const before = this.#entries.get(key);
      clearTimeout(before?.releasing);
      this.#entries.set(key, { source, wait, gate: before?.gate ?? this.#newGate(key, wait) });
    }
  }

  /** Ends all waits of a source except the given ones. */
  retain(source: WaitSource, waits: readonly Wait[]): void {
    const kept = new Set(waits.map((wait) => keyOf(source, wait)));
    for (const [key, entry] of this.#entries) {
      if (entry.source !== source || kept.has(key)) continue;
      // Drop the packets for a container that has exited, so that their retransmissions are translated to a
      // current target.
      if (entry.wait.kind === "start") entry.gate[Symbol.dispose]();
      else {
        entry.releasing ??= setTimeout(() => {
          this.#entries.delete(key);
          entry.gate.open();
        }, RELEASE_DELAY_MS);
      }
    }
  }

  /** Returns the gates that a packet has to pass. */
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
   * Returns the gates for a packet to a new container. Two new containers that connect to each other before
   * they listen would deadlock, so the packets of both pass.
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
   * Returns a port probe that also waits briefly for the health check, because a database may listen before
   * it accepts queries.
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
