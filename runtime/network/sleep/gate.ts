import { sleep } from "../../lib/async.ts";
import type { QueuedPacket, Verdict } from "./packet_queue.ts";

/**
 * Maximum number of packets that are held for one sleeping workload until it wakes up. Beyond that, the
 * oldest packet is dropped, and a TCP client retransmits it.
 */
export const MAX_HELD_PACKETS = 256;
/**
 * Maximum number of a waking workload's ports that are probed at once. Additional ports are probed in
 * rotation.
 */
export const MAX_PROBED_PORTS = 8;
/** Maximum delay between two probes of a waking workload's ports, in milliseconds. */
const PROBE_DELAY_MS = 100;
/** Delay between two probes of a waking workload's ports, as a fraction of the time since the first probe. */
const PROBE_DELAY_SHARE = 1 / 8;

/** How actively a workload is used by the connections that the kernel forwards to it. */
export interface ForwardedActivity {
  /** Number of open TCP connections, plus the packets that are being held until the workload wakes up. */
  inUse: number;
  /** Time since the last packet from a client, in milliseconds. */
  idleMs: number;
}

/**
 * Holds the connections that the kernel forwards to one workload while the workload sleeps. Disposal drops
 * the held packets.
 */
export interface SleepGate extends Disposable {
  readonly address: string;
  /**
   * Returns the workload's current activity. Throws a RuntimeError if the kernel cannot report it, or would
   * be unable to hold connections.
   */
  use(): Promise<ForwardedActivity>;
  /**
   * Starts holding back new connections to the workload, and calls `onRequest` when the first one arrives.
   * Returns the workload's network activity up to this call. Throws a RuntimeError if the kernel cannot
   * report that activity or hold connections.
   */
  hold(onRequest: () => void): Promise<ForwardedActivity>;
  /**
   * Call this when the workload is waking up. Lets held UDP datagrams pass at once, and each held TCP
   * connection as soon as the workload listens on its port.
   */
  release(): void;
  /**
   * Fails the connections that are currently being held for the sleeping workload. Later connections are held
   * again.
   */
  refuse(): void;
}

/**
 * State of a gate, which holds a sleeping workload's incoming packets. In the state `waking`, only TCP
 * connections are held, and only to ports that are not yet in `listening`.
 */
export type GateState =
  | { kind: "awake" }
  | { kind: "asleep"; onRequest: () => void; isAsked: boolean }
  | { kind: "waking"; listening: Set<number> };

export interface GateOptions {
  /**
   * How long a packet for a sleeping workload is held, in milliseconds. A retransmission of the packet
   * restarts this time. It is also the timeout for a waking workload to start listening.
   */
  timeoutMs: number;
  /**
   * Whether the timeout runs from a TCP connection's first packet, instead of restarting with each
   * retransmission.
   */
  countsFromFirstPacket?: boolean;
  /**
   * Updates the firewall rules, and then reads the kernel's record of the traffic that it has forwarded to
   * the workload.
   */
  measure(): Promise<ForwardedActivity>;
  /** Returns the subset of the TCP ports on which the workload listens. Never throws. */
  probe(ports: readonly number[], isIpv6: boolean): Promise<number[]>;
  /**
   * Called when packets that had to be held may now pass, for example because a port has started listening.
   * The caller can then update the firewall to queue fewer packets.
   */
  onOpened(): void;
  onDisposed(): void;
}

/**
 * Holds the packets that the firewall has queued for a sleeping or unavailable workload, and decides when to
 * accept or drop them.
 */
export class Gate implements SleepGate {
  state: GateState = { kind: "awake" };
  /**
   * The packets that are held back for a sleeping or unavailable workload, each with its deadline, oldest
   * first.
   */
  readonly #held = new Map<QueuedPacket, { timer: ReturnType<typeof setTimeout>; endMs: number }>();
  #wakingTimer?: ReturnType<typeof setTimeout>;
  #isProbing = false;

  constructor(readonly address: string, private readonly options: GateOptions) {}

  async use(): Promise<ForwardedActivity> {
    // Count the held-back packets twice, before and after asking the kernel for the connections in use. A
    // packet that is released in between could otherwise be missed by both this count and the kernel's.
    const before = this.#held.size;
    const { inUse, idleMs } = await this.options.measure();
    return { inUse: inUse + Math.max(before, this.#held.size), idleMs };
  }

  hold(onRequest: () => void): Promise<ForwardedActivity> {
    this.#enter({ kind: "asleep", onRequest, isAsked: false });
    return this.use();
  }

  release(): void {
    this.#enter({ kind: "waking", listening: new Set() });
    this.#wakingTimer = setTimeout(() => this.open(), this.options.timeoutMs);
    this.#pass();
    void this.#probe();
  }

  /** Marks the workload as awake, and lets all held and future packets pass. */
  open(): void {
    this.#enter({ kind: "awake" });
    this.#pass();
  }

  /** Lets the held packets from an IPv4 address pass. Reports whether there were any. */
  passFrom(address: string): boolean {
    const before = this.#held.size;
    this.#decide("accept", ({ client }) => client.startsWith(`${address}:`));
    return this.#held.size < before;
  }

  refuse(): void {
    if (this.state.kind === "asleep") this.state.isAsked = false;
    this.#decide("accept"); // Let the held packets through. Nothing listens in the workload, so the kernel refuses these connections.
  }

  receive(packet: QueuedPacket): void {
    if (this.#mayPass(packet)) return packet.decide("accept");
    const { timeoutMs, countsFromFirstPacket } = this.options;
    const nowMs = performance.now();
    const earlier = this.#held.keys().find((each) => isRepeated(each, packet));
    const endMs = earlier && countsFromFirstPacket ? this.#held.get(earlier)!.endMs : nowMs + timeoutMs;
    this.#decide("drop", (each) => each === earlier);
    const [oldest] = this.#held.keys();
    if (this.#held.size >= MAX_HELD_PACKETS) this.#decide("drop", (each) => each === oldest);
    const expire = () => this.#decide("accept", (each) => each === packet);
    this.#held.set(packet, { timer: setTimeout(expire, Math.max(0, endMs - nowMs)), endMs });
    if (this.state.kind === "asleep" && !this.state.isAsked) {
      this.state.isAsked = true;
      this.state.onRequest();
    }
    void this.#probe();
  }

  [Symbol.dispose](): void {
    this.#enter({ kind: "awake" });
    this.#decide("drop"); // drop the held packets; a client's retransmission may then reach another replica
    this.options.onDisposed();
  }

  #enter(state: GateState): void {
    clearTimeout(this.#wakingTimer);
    this.state = state;
  }

  #mayPass({ protocol, port }: QueuedPacket): boolean {
    const { state } = this;
    return state.kind === "waking" ? protocol === "udp" || state.listening.has(port) : state.kind === "awake";
  }

  #pass(): void {
    this.#decide("accept", (packet) => this.#mayPass(packet));
    this.options.onOpened();
  }

  #decide(verdict: Verdict, matches: (packet: QueuedPacket) => boolean = () => true): void {
    for (const [packet, { timer }] of this.#held) {
      if (!matches(packet)) continue;
      clearTimeout(timer);
      this.#held.delete(packet);
      packet.decide(verdict);
    }
  }

  async #probe(): Promise<void> {
    if (this.#isProbing) return;
    this.#isProbing = true;
    const startedMs = performance.now();
    for (let next = 0; this.state.kind === "waking" && this.#held.size > 0; next += MAX_PROBED_PORTS) {
      const { listening } = this.state;
      const held = [...this.#held.keys()];
      const wanted = [...new Set(held.map(({ port }) => port))];
      if (next >= wanted.length) next = 0;
      const ports = await this.options.probe(
        wanted.slice(next, next + MAX_PROBED_PORTS),
        held.every(({ isIpv6 }) => isIpv6),
      );
      for (const port of ports) listening.add(port);
      if (ports.length > 0) this.#pass();
      else await sleep(Math.min(PROBE_DELAY_MS, 1 + (performance.now() - startedMs) * PROBE_DELAY_SHARE));
    }
    this.#isProbing = false;
  }
}

/**
 * Accepts a packet once each of several gates has released it, in turn. A gate holds packets while a workload
 * is asleep or starting.
 */
export function passGates(packet: QueuedPacket, [first, ...rest]: readonly Gate[]): void {
  if (first === undefined) return packet.decide("accept");
  first.receive({
    ...packet,
    decide: (verdict) => verdict === "accept" ? passGates(packet, rest) : packet.decide(verdict),
  });
}

/** Reports whether two packets open the same TCP connection. */
function isRepeated(one: QueuedPacket, other: QueuedPacket): boolean {
  return one.protocol === "tcp" && other.protocol === "tcp" && one.client === other.client &&
    one.port === other.port;
}
