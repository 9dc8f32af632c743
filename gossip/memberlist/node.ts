import type { AliveRecord } from "../codec/alive_cache.ts";
import { type Alive, NodeState } from "../codec/types.ts";
import type { Endpoint } from "../endpoint.ts";
import type { Timer, TimerHeap } from "../timers.ts";
import type { Broadcast, Subject } from "./broadcast_queue.ts";
import type { MemberlistTiming } from "./config.ts";

/** Record of a node in the member list. The local node has one too. */
export class Node implements Subject {
  state: NodeState = NodeState.dead;
  incarnation: number;
  /**
   * Time of the last state change, in milliseconds. Rounded down, because small integers need no heap
   * allocation.
   */
  stateChangeMs: number;
  suspicion: Suspicion | undefined = undefined;
  /**
   * Highest incarnation number (memberlist's version counter of a node's state) that the node used before its
   * address changed.
   */
  formerIncarnation = 0;
  /** Position in the probe list; −1 if memberlist has removed the node. */
  index = -1;
  /** The queued broadcast about this node, if any. */
  queued: Broadcast | undefined = undefined;

  /** `aliveRecord` is the node's latest alive message. */
  constructor(public aliveRecord: AliveRecord, nowMs: number) {
    this.incarnation = aliveRecord.incarnation;
    this.stateChangeMs = Math.floor(nowMs);
  }

  get name(): string {
    return this.aliveRecord.node;
  }

  get endpoint(): Endpoint {
    return this.aliveRecord.endpoint;
  }

  get meta(): Uint8Array {
    return this.aliveRecord.meta;
  }

  /**
   * Six protocol version numbers: minimum, maximum and current version of memberlist, then of Serf. Empty if the node sent none.
   */
  get vsn(): Uint8Array {
    return this.aliveRecord.vsn;
  }

  /** Highest memberlist protocol version of the node; 0 if unknown. */
  get protocolMax(): number {
    return this.vsn[1] ?? 0;
  }

  /** Whether the node is dead or has left. */
  get gone(): boolean {
    return this.state === NodeState.dead || this.state === NodeState.left;
  }

  /** Sets the node's state, and records the time of the change. */
  change(state: NodeState, nowMs: number): void {
    this.state = state;
    this.stateChangeMs = Math.floor(nowMs);
  }

  /** Returns the node as an alive message. */
  toAlive(): Alive {
    const { node, addr, port, meta, vsn } = this.aliveRecord;
    return { node, addr, port, meta, vsn, incarnation: this.incarnation };
  }
}

/** Returns Lifeguard's minimum suspicion timeout for a cluster of `nodes`, in milliseconds. */
export function suspicionMinMs(config: MemberlistTiming, nodes: number): number {
  const scale = Math.trunc(Math.max(1, Math.log10(Math.max(1, nodes))) * 1000) / 1000;
  return config.suspicionMult * scale * config.probeIntervalMs;
}

/**
 * Timer of a suspicion: the node is declared dead when it expires. Each confirmation by another node shortens the timeout
 * (Lifeguard, section IV-B).
 */
export class Suspicion {
  readonly #accusers = new Set<string>();
  readonly #startMs: number;
  readonly #minMs: number;
  readonly #maxMs: number;
  /** Number of other nodes' confirmations of the suspicion at which its timeout reaches the minimum. */
  readonly #wanted: number;
  readonly #timers: TimerHeap;
  readonly #leadMs: number;
  readonly #expire: (confirmations: number) => void;
  #confirmations = 0;
  #timer: Timer;

  constructor(
    options: {
      config: MemberlistTiming;
      nodes: number;
      from: string;
      nowMs: number;
      timers: TimerHeap;
      /**
       * Factor, at most 1, that shortens the suspicion timeout: the time after which a suspected node is
       * declared dead.
       */
      share: number;
      /**
       * Factor for the minimum suspicion timeout. That minimum applies once enough nodes have confirmed the
       * suspicion.
       */
      confirmedShare: number;
      /** Time reserved for a final probe, in milliseconds. `expire` is called this long before the suspicion timeout. */
      leadMs: number;
      /**
       * Called `leadMs` before the suspicion times out, with the number of other nodes that have confirmed
       * the suspicion.
       */
      expire: (confirmations: number) => void;
    },
  ) {
    const { config, nodes } = options;
    const wanted = config.suspicionMult - 2;
    this.#wanted = nodes - 2 < wanted ? 0 : wanted;
    const stockMs = suspicionMinMs(config, nodes);
    this.#minMs = (this.#wanted > 0 ? options.confirmedShare : options.share) * stockMs;
    this.#maxMs = config.suspicionMaxTimeoutMult * options.share * stockMs;
    this.#startMs = options.nowMs;
    this.#timers = options.timers;
    this.#leadMs = options.leadMs;
    this.#expire = options.expire;
    this.#accusers.add(options.from);
    this.#timer = this.#arm(this.#startMs + (this.#wanted < 1 ? this.#minMs : this.#maxMs));
  }

  /**
   * Counts that the node `from` also suspects the member. Returns whether this confirmation shortened the
   * suspicion timeout. If so, it should be forwarded.
   */
  confirm(from: string, nowMs: number): boolean {
    if (this.#confirmations >= this.#wanted || this.#accusers.has(from)) return false;
    this.#accusers.add(from);
    this.#confirmations++;
    const share = Math.log(this.#confirmations + 1) / Math.log(this.#wanted + 1);
    const totalMs = Math.max(this.#minMs, Math.floor(this.#maxMs - share * (this.#maxMs - this.#minMs)));
    this.#timer.cancel();
    this.#timer = this.#arm(Math.max(nowMs + this.#leadMs, this.#startMs + totalMs));
    return true;
  }

  cancel(): void {
    this.#timer.cancel();
  }

  #arm(atMs: number): Timer {
    return this.#timers.set(atMs - this.#leadMs, () => this.#expire(this.#confirmations));
  }
}
