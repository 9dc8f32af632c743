import { Gate, type GateOptions } from "./gate.ts";
import type { QueuedPacket } from "./packet_queue.ts";

/** Longest wait of a connection for a service's next container, and the time that this has to begin listening, milliseconds. */
export const SWITCH_WAIT_MS = 30_000;
/** Longest wait for the health check of a container that listens, milliseconds. It is short, because the check may need the client. */
export const HEALTH_WAIT_MS = 2_000;
/** Time that the node of a new container gets to admit connections, milliseconds. It would drop a packet that comes too early. */
export const RELEASE_DELAY_MS = 200;

/** New TCP connections that wait for a service that is switching. The addresses of containers are IPv4. */
export type Wait =
  /** Those of the containers `clients` to a virtual or real address. They are translated only after the wait. */
  | { kind: "address"; address: string; clients: readonly string[] }
  /** Likewise those to `count` ports of this node, at `hosts` or all addresses, unless they come from the containers `spared`. */
  | { kind: "port"; hostPort: number; count: number; hosts?: readonly string[]; spared: readonly string[] }
  /** Those to a new container of this node, until it listens on their port: of `clients`, or else those from published ports, except of `spared`. */
  | {
    kind: "start";
    address: string;
    clients?: readonly string[];
    spared?: readonly string[];
    awaitsHealth?: boolean;
  };

/** A wait that is in force, with the ports that have ended it. */
export type ActiveWait = Wait & { listening: readonly number[] };

/** Each of these has its own list of waits. */
export type WaitSource = "names" | "ports";

interface Entry {
  source: WaitSource;
  wait: Wait;
  gate: Gate;
  releasing?: ReturnType<typeof setTimeout>;
}

export interface SwitchGatesOptions {
  /** Returns those of the TCP ports on which a container listens. Never throws. */
  probe(address: string, ports: readonly number[]): Promise<number[]>;
  /** Called when the firewall may hold fewer packets. */
  onOpened(): void;
}

/** Has a gate for each {@linkcode Wait}. Disposal drops the packets. */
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

  /** Ends all other waits of a source. */
  retain(source: WaitSource, waits: readonly Wait[]): void {
    const kept = new Set(waits.map((wait) => keyOf(source, wait)));
    for (const [key, entry] of this.#entries) {
      if (entry.source !== source || kept.has(key)) continue;
      // Packets for a container that has ended are dropped, so that they are translated anew when they are sent again.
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

  /** Two new containers that dial each other before they listen would wait in vain, so the packets of both pass. */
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

  /** Returns a probe that also gives the health check some time, because a database may listen before it takes queries. */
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
