import type { UserEventMessage } from "../codec/serf_messages.ts";
import { NO_BYTES } from "../codec/text.ts";
import { MessageType } from "../codec/types.ts";
import {
  BroadcastQueue,
  type PickOptions,
  type QueueOptions,
  retransmitLimit,
} from "../memberlist/broadcast_queue.ts";
import type { Memberlist } from "../memberlist/memberlist.ts";
import type { Random } from "../random.ts";
import type { SerfConfig } from "./config.ts";
import { EventSubjects } from "./event_subjects.ts";
import type { Members } from "./members.ts";

/** Overhead of a compound message with one part, in bytes. */
const COMPOUND_HEADS = 4;
/**
 * Maximum number of transmissions of a user event that later events about the same subject supersede (see
 * `SerfConfig.eventSubject`). The number is low, because only the newest event of each subject matters.
 */
const SUBJECT_SENDS = 2;
/**
 * Range of cluster sizes in which the messages named in `SerfConfig.sentToAll` are sent to every member
 * directly, instead of only being gossiped. Each member then receives one packet instead of about ten. In a
 * smaller cluster gossip is cheap anyway, and in a larger one the sender would take too long.
 */
export const [MIN_SENT_TO_ALL, MAX_SENT_TO_ALL] = [6, 64];
/**
 * Safety margin for nodes that disagree on the cluster's size, in members.
 *
 * Up to {@linkcode MAX_SENT_TO_ALL} members, a receiver assumes that every member got a message directly from
 * the sender, and gossips it less. A sender keeps sending directly up to that size plus this margin, so the
 * assumption holds even if the sender counts a few more members.
 */
const COUNT_MARGIN = 8;
/**
 * Number of times that each member gossips a message which its sender has already sent directly to all
 * members. This makes up for lost direct packets: an affected member misses the gossip too with a probability
 * of only e⁻³ (5%).
 */
const REPAIR_SENDS = 3;
/** Number of nodes to which a message is sent over a stream if it is too large for a packet. */
const STREAM_FANOUT = 4;

/**
 * Maximum length of each broadcast queue on a node that knows no other members. A joining node receives the latest
 * events by push/pull anyway, so a longer queue would only use memory.
 */
export const SINGLE_NODE_QUEUE_DEPTH = 64;

/**
 * Wraps a Serf message in a memberlist user message. `start` (its type byte) and `end` delimit the Serf message in `bytes`, which
 * is copied.
 */
export function asUser(bytes: Uint8Array, start = 0, end = bytes.length): Uint8Array {
  const out = new Uint8Array(end - start + 1);
  out[0] = MessageType.user;
  for (let i = start, at = 1; i < end; i++, at++) out[at] = bytes[i] ?? 0;
  return out;
}

/**
 * Serf's three broadcast queues, in order of priority: announcements of joins and leaves (intents), queries,
 * and user events. They contain memberlist user messages; see {@linkcode asUser}.
 */
export class Broadcasts {
  readonly #config: SerfConfig;
  readonly #memberlist: Memberlist;
  readonly #members: Members;
  readonly #intents: BroadcastQueue;
  readonly #queries: BroadcastQueue;
  readonly #events: BroadcastQueue;
  readonly #subjects: EventSubjects;
  #dropped = 0;

  constructor(options: { config: SerfConfig; memberlist: Memberlist; members: Members; random: Random }) {
    this.#config = options.config;
    this.#memberlist = options.memberlist;
    this.#members = options.members;
    const limit = () => retransmitLimit(options.memberlist.config.retransmitMult, options.members.size);
    this.#intents = new BroadcastQueue(limit);
    this.#queries = new BroadcastQueue(limit);
    this.#events = new BroadcastQueue(limit);
    this.#subjects = new EventSubjects(options.config.eventSubject);
  }

  /** Queue lengths, and the number of messages dropped from full queues. */
  get sizes(): { intentQueue: number; queryQueue: number; eventQueue: number; dropped: number } {
    return {
      intentQueue: this.#intents.size,
      queryQueue: this.#queries.size,
      eventQueue: this.#events.size,
      dropped: this.#dropped,
    };
  }

  /**
   * Queues a join or leave announcement (an intent) for gossip. `onEnd` is called after its last
   * transmission, or when it is dropped.
   */
  intent(message: Uint8Array, onEnd?: () => void): void {
    this.#queue(this.#intents, message, { onEnd });
  }

  /** Queues a query for gossip. `isOwn` is true if this node is the query's sender. */
  query(message: Uint8Array, origin: { name: string; isOwn: boolean }): void {
    this.#queue(this.#queries, message, this.#sendToAll(message, origin));
  }

  /** Queues a user event for gossip, unless a newer event about the same subject is known. */
  userEvent(message: Uint8Array, { ltime, name, payload = NO_BYTES }: UserEventMessage, isOwn = false): void {
    const subject = this.#subjects.take({ ltime, name, payload });
    if (subject === false) return;
    const options = subject ? { subject, sends: SUBJECT_SENDS } : this.#sendToAll(message, { name, isOwn });
    this.#queue(this.#events, message, options);
  }

  /**
   * Speeds up the user events that `SerfConfig.sentToAll` names: the node that creates such an event sends it
   * directly to every member. Returns the options for gossiping the event. If it was sent directly, by this
   * or another node, it is gossiped fewer times.
   */
  #sendToAll(message: Uint8Array, { name, isOwn }: { name: string; isOwn: boolean }): QueueOptions {
    const { aliveCount } = this.#members;
    const isApplicable = this.#config.sentToAll?.includes(name) && this.#fitsPacket(message);
    const most = MAX_SENT_TO_ALL + (isOwn ? COUNT_MARGIN : 0);
    if (!isApplicable || aliveCount < MIN_SENT_TO_ALL || aliveCount > most) return {};
    if (isOwn) {
      const others = this.#members.values().filter((each) => each !== this.#memberlist.self && !each.gone);
      this.#memberlist.sendUserToEach(others.map(({ endpoint }) => endpoint).toArray(), message.subarray(1));
    }
    return { isRepeat: true, sends: 1 + REPAIR_SENDS };
  }

  /** Maximum size of a Serf message that fits into a packet, in bytes. */
  get packetMessageBytes(): number {
    return this.#memberlist.packetCapacity - COMPOUND_HEADS - 1;
  }

  #fitsPacket(message: Uint8Array): boolean {
    return message.length - 1 <= this.packetMessageBytes;
  }

  #queue(queue: BroadcastQueue, message: Uint8Array, options: QueueOptions): void {
    if (!this.#fitsPacket(message)) return this.#byStream(message.subarray(1), () => options.onEnd?.("sent"));
    queue.queue(message, options);
    this.#prune(queue);
    this.#memberlist.kick();
  }

  /**
   * Sends a message that is too large for a packet to a few nodes over streams. Each receiver forwards it in the same way. Nodes
   * that miss it receive it by push/pull.
   */
  #byStream(message: Uint8Array, onEnd: () => void): void {
    const nodes = this.#memberlist.pick(STREAM_FANOUT);
    for (const node of nodes) this.#memberlist.sendUserStream(node.endpoint, message, () => {});
    onEnd();
  }

  /** Appends queued messages to `into`, as many as fit into `limit` bytes. Returns the bytes used. */
  pick(options: PickOptions, into: Uint8Array[]): number {
    let used = 0;
    for (const queue of [this.#intents, this.#queries, this.#events]) {
      if (queue.size === 0) continue;
      used += queue.pick({ ...options, limit: options.limit - used }, into);
    }
    return used;
  }

  queued(): { size: number; fresh: boolean } {
    const size = this.#intents.size + this.#queries.size + this.#events.size;
    return { size, fresh: size > 0 && this.#intents.fresh + this.#queries.fresh + this.#events.fresh > 0 };
  }

  /** Drops messages from queues that exceed their limit. */
  prune(): void {
    for (const queue of [this.#intents, this.#queries, this.#events]) this.#prune(queue);
  }

  #prune(queue: BroadcastQueue): void {
    // Do not count these messages as dropped. Without other members, they have no receiver anyway.
    if (this.#members.size <= 1 && queue.size > SINGLE_NODE_QUEUE_DEPTH) queue.prune(SINGLE_NODE_QUEUE_DEPTH);
    if (queue.size > this.#config.maxQueueDepth) this.#dropped += queue.prune(this.#config.maxQueueDepth);
  }
}
