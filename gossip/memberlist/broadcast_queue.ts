import { elementAt } from "../../runtime/lib/elements.ts";

/** Why a broadcast was removed from the queue of gossip messages. */
export type BroadcastEnd = "sent" | "replaced" | "dropped";

/**
 * Slack for compacting a {@linkcode Stack}, from which ended broadcasts are removed lazily. A stack is
 * compacted when its number of ended broadcasts exceeds half of its size plus this number.
 */
const SPARE_REMOVED = 16;

/** Subject of a broadcast, such as a node. A new broadcast replaces the queued one with the same subject. */
export interface Subject {
  queued: Broadcast | undefined;
}

/** Message queued for transmission to several nodes. */
export class Broadcast {
  transmits = 0;
  /** Whether the broadcast has left the queue. */
  ended = false;

  constructor(
    readonly message: Uint8Array,
    readonly subject: Subject | undefined,
    /**
     * Maximum number of times that this broadcast is sent. If the queue's retransmit limit is lower, that
     * limit applies.
     */
    readonly sends: number,
    readonly onEnd: ((end: BroadcastEnd) => void) | undefined,
  ) {}
}

export interface QueueOptions {
  subject?: Subject;
  /** Maximum number of times that the broadcast is sent. Defaults to the queue's limit. */
  sends?: number;
  /**
   * Whether the broadcast starts with one transmission already counted, so that it is not sent immediately
   * like a new broadcast.
   */
  isRepeat?: boolean;
  /** Called when the broadcast leaves the queue. */
  onEnd?(end: BroadcastEnd): void;
}

/** Options for selecting which queued gossip messages to put into a packet. */
export interface PickOptions {
  /** Number of bytes that the packet needs for each message, in addition to the message itself. */
  overhead: number;
  /** Maximum total size of the selected messages including their overhead, in bytes. */
  limit: number;
  /** Whether to select only broadcasts that have not been transmitted yet. */
  freshOnly?: boolean;
}

const NO_OPTIONS: QueueOptions = {};

/** Returns the number of transmissions per broadcast in a cluster of `nodes`. */
export function retransmitLimit(mult: number, nodes: number): number {
  return mult * Math.ceil(Math.log10(nodes + 1));
}

/**
 * Double-ended queue of broadcasts with the same message length, oldest first. Ended broadcasts are removed lazily: when they reach
 * either end of the queue, or by compaction.
 */
class Stack {
  #items: Broadcast[] = [];
  /** Index of the oldest broadcast. */
  #head = 0;
  #removed = 0;

  constructor(readonly length: number) {}

  get isEmpty(): boolean {
    return this.#items.length - this.#head === this.#removed;
  }

  push(broadcast: Broadcast): void {
    this.#items.push(broadcast);
  }

  /** Removes and returns the newest broadcast. The stack must not be empty. */
  pop(): Broadcast {
    for (;;) {
      const top = this.#items.pop()!;
      if (!top.ended) return top;
      this.#removed--;
    }
  }

  /** Removes and returns the oldest broadcast. The stack must not be empty. */
  shift(): Broadcast {
    for (;;) {
      const first = elementAt(this.#items, this.#head++);
      if (this.#head > SPARE_REMOVED && this.#head * 2 > this.#items.length) {
        this.#items = this.#items.slice(this.#head);
        this.#head = 0;
      }
      if (!first.ended) return first;
      this.#removed--;
    }
  }

  /**
   * Notes that one more broadcast in this stack has ended and will not be sent again. Ended broadcasts stay
   * in the stack until there are many, and are then removed together.
   */
  remove(): void {
    if (++this.#removed <= (this.#items.length - this.#head) / 2 + SPARE_REMOVED) return;
    this.#items = this.#items.slice(this.#head).filter((broadcast) => !broadcast.ended);
    this.#head = this.#removed = 0;
  }
}

/** The queued gossip broadcasts that have all been transmitted the same number of times so far. */
class Tier {
  /** The broadcasts, grouped by message length in ascending order. No group is empty. */
  readonly #stacks: Stack[] = [];
  size = 0;

  push(broadcast: Broadcast): void {
    const { length } = broadcast.message;
    const at = this.#at(length);
    let stack = this.#stacks[at];
    if (stack?.length !== length) this.#stacks.splice(at, 0, stack = new Stack(length));
    stack.push(broadcast);
    this.size++;
  }

  /** Removes and returns the longest broadcast of at most `limit` bytes. Tie-breaker: the newest first. */
  pop(limit: number): Broadcast | undefined {
    const at = this.#at(limit + 1) - 1;
    return at < 0 ? undefined : this.#took(at, elementAt(this.#stacks, at).pop());
  }

  /** Removes and returns the shortest broadcast. Tie-breaker: the oldest first. */
  shift(): Broadcast | undefined {
    return this.#stacks.length === 0 ? undefined : this.#took(0, elementAt(this.#stacks, 0).shift());
  }

  /**
   * Updates the queue's counts after a queued broadcast of `length` bytes has ended and is no longer to be
   * sent.
   */
  remove(length: number): void {
    const at = this.#at(length);
    const stack = elementAt(this.#stacks, at);
    stack.remove();
    this.size--;
    if (stack.isEmpty) this.#stacks.splice(at, 1);
  }

  #took(at: number, broadcast: Broadcast): Broadcast {
    this.size--;
    if (elementAt(this.#stacks, at).isEmpty) this.#stacks.splice(at, 1);
    return broadcast;
  }

  /**
   * Queued broadcasts are kept in one stack per message length. Returns the index of the stack for `length`,
   * or the index at which to insert that stack.
   */
  #at(length: number): number {
    const stacks = this.#stacks;
    let low = 0;
    let high = stacks.length;
    while (low < high) {
      const middle = (low + high) >> 1;
      if (elementAt(stacks, middle).length < length) low = middle + 1;
      else high = middle;
    }
    return low;
  }
}

/**
 * Priority queue of broadcasts: fewest transmissions first, then longest, then newest. Each pick counts as a transmission. A
 * broadcast that reaches the maximum number of transmissions leaves the queue.
 */
export class BroadcastQueue {
  readonly #tiers: Tier[] = [];
  readonly #picked: Broadcast[] = [];
  #size = 0;
  readonly #limit: () => number;

  /** `limit` returns the maximum number of transmissions per broadcast, which depends on the cluster size. */
  constructor(limit: () => number) {
    this.#limit = limit;
  }

  get size(): number {
    return this.#size;
  }

  /** Number of queued broadcasts that have not been transmitted yet. */
  get fresh(): number {
    return this.#tiers[0]?.size ?? 0;
  }

  queue(message: Uint8Array, options: QueueOptions = NO_OPTIONS): void {
    const { subject, sends = Infinity, isRepeat, onEnd } = options;
    if (subject?.queued !== undefined) this.#replace(subject.queued);
    const broadcast = new Broadcast(message, subject, sends, onEnd);
    if (isRepeat) broadcast.transmits = 1;
    if (subject !== undefined) subject.queued = broadcast;
    this.#insert(broadcast);
    this.#size++;
  }

  /**
   * Selects as many broadcasts as fit into `limit` bytes, and appends their messages to `into`. Returns the number of bytes used,
   * including the overhead.
   */
  pick(options: PickOptions, into: Uint8Array[]): number {
    if (this.#size === 0) return 0;
    const { overhead, limit } = options;
    const done = this.#limit();
    const picked = this.#picked;
    let used = 0;
    const tiers = options.freshOnly ? Math.min(1, this.#tiers.length) : this.#tiers.length;
    for (let tier = 0; tier < tiers; tier++) {
      const entries = elementAt(this.#tiers, tier);
      while (entries.size > 0) {
        const broadcast = entries.pop(limit - used - overhead);
        if (broadcast === undefined) break;
        used += broadcast.message.length + overhead;
        picked.push(broadcast);
      }
    }
    let ended = 0;
    for (let i = 0; i < picked.length; i++) {
      const broadcast = elementAt(picked, i);
      into.push(broadcast.message);
      broadcast.transmits++;
      if (broadcast.transmits < Math.min(done, broadcast.sends)) this.#insert(broadcast);
      else {
        this.#retire(broadcast);
        picked[ended++] = broadcast;
      }
    }
    // Call the `onEnd` callbacks of the finished broadcasts last, because the callbacks may queue more
    // broadcasts.
    for (let i = 0; i < ended; i++) elementAt(picked, i).onEnd?.("sent");
    picked.length = 0;
    return used;
  }

  /**
   * Drops broadcasts, the most transmitted first, until at most `max` are left. Returns the number dropped.
   */
  prune(max: number): number {
    let dropped = 0;
    for (let tier = this.#tiers.length - 1; tier >= 0 && this.#size > max; tier--) {
      const entries = elementAt(this.#tiers, tier);
      while (this.#size > max) {
        const broadcast = entries.shift();
        if (broadcast === undefined) break;
        this.#retire(broadcast);
        broadcast.onEnd?.("dropped");
        dropped++;
      }
    }
    return dropped;
  }

  #insert(broadcast: Broadcast): void {
    while (this.#tiers.length <= broadcast.transmits) this.#tiers.push(new Tier());
    elementAt(this.#tiers, broadcast.transmits).push(broadcast);
  }

  #replace(broadcast: Broadcast): void {
    this.#retire(broadcast);
    elementAt(this.#tiers, broadcast.transmits).remove(broadcast.message.length);
    broadcast.onEnd?.("replaced");
  }

  #retire(broadcast: Broadcast): void {
    this.#size--;
    broadcast.ended = true;
    const { subject } = broadcast;
    if (subject?.queued === broadcast) subject.queued = undefined;
  }
}
