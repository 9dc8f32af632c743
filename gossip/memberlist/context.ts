import type { AliveCache, AliveRecord } from "../codec/alive_cache.ts";
import type { PacketCodec } from "../codec/packet.ts";
import type { StreamCodec } from "../codec/stream.ts";
import type { Alive } from "../codec/types.ts";
import type { Endpoint } from "../endpoint.ts";
import type { Random } from "../random.ts";
import type { TimerHeap } from "../timers.ts";
import type { PickOptions } from "./broadcast_queue.ts";
import type { MemberlistConfig } from "./config.ts";
import type { Node } from "./node.ts";
import type { NodeTable } from "./node_table.ts";

/** I/O operation that memberlist requests from its driver. */
export type Effect =
  | { kind: "packet"; to: Endpoint; packet: Uint8Array }
  /**
   * Opens a stream, writes `request` and, if `reply` is set, reads one message. The driver then passes the result to
   * `Memberlist.dialed`.
   */
  | { kind: "dial"; id: number; to: Endpoint; request: Uint8Array; reply: boolean; timeoutMs: number }
  /** Writes `bytes` as the response on an accepted stream and closes the stream. If `bytes` is undefined, only closes it. */
  | { kind: "answer"; id: number; bytes: Uint8Array | undefined };

/** Callbacks from memberlist to Serf. They are called synchronously. */
export interface Delegate {
  /** Creates the record of a new node from its alive message. */
  createNode(aliveRecord: AliveRecord, nowMs: number): Node;
  /** Reports whether to keep a node's record after memberlist has removed the node. */
  wantsNode(node: Node): boolean;
  /** Reports whether a node has sent a leave intent. Serf nodes do this before they leave memberlist. */
  isLeaving(node: Node): boolean;
  nodeJoined(node: Node): void;
  nodeLeft(node: Node): void;
  nodeUpdated(node: Node): void;
  /** Called on a name conflict: another address claims the node's name. `other` is the rejected alive message. */
  nameConflict(node: Node, other: Alive): void;
  /**
   * Handles a Serf message. The message occupies `bytes` from `start` (its type byte) to `end`, and shares memory with the packet.
   */
  userMessage(bytes: Uint8Array, start: number, end: number): void;
  localState(join: boolean): Uint8Array;
  /** Merges a peer's state. `join`: whether the push/pull is part of a join. */
  mergeRemoteState(state: Uint8Array, options: { join: boolean }): void;
  /** Appends as many queued Serf messages to `into` as fit, each with its type byte. Returns the bytes used. */
  broadcasts(options: PickOptions, into: Uint8Array[]): number;
  /** Returns the number of queued Serf messages, and whether any of them has not been transmitted yet. */
  queued(): { size: number; fresh: boolean };
  /** Returns the payload for acks: this node's network coordinate, if coordinates are enabled. */
  ackPayload(): Uint8Array | undefined;
  pingCompleted(node: Node, rttMs: number, payload: Uint8Array | undefined): void;
  /** Called with the result of each probe. `rttMs` is set for direct acks only. */
  probed(node: Node, via: "direct" | "late" | "stream" | "failed", rttMs: number | undefined): void;
}

/** Memberlist's counters since the start of the node, for metrics. */
export type Counters = ReturnType<typeof newCounters>;

export function newCounters() {
  return {
    packetsReceived: 0,
    packetsSent: 0,
    packetsBad: 0,
    bytesReceived: 0,
    bytesSent: 0,
    messagesReceived: 0,
    streamsDialed: 0,
    streamsServed: 0,
    streamsFailed: 0,
    streamsRefused: 0,
    probes: 0,
    probesFailed: 0,
    suspicions: 0,
    refutations: 0,
    deaths: 0,
    conflicts: 0,
    mergesRefused: 0,
    pushPulls: 0,
    acks: 0,
    nacks: 0,
    implausible: 0,
    eagerRounds: 0,
    broadcastsDropped: 0,
    limited: 0,
  };
}

/** State that the parts of memberlist share. */
export interface Context {
  nowMs: number;
  readonly config: MemberlistConfig;
  readonly random: Random;
  readonly timers: TimerHeap;
  readonly table: NodeTable;
  readonly awareness: Awareness;
  readonly packets: PacketCodec;
  readonly streams: StreamCodec;
  readonly aliveCache: AliveCache;
  readonly delegate: Delegate;
  readonly counters: Counters;
  readonly effects: Effect[];
  /** This node's own record. */
  readonly self: Node;
  /** Whether this node has left the cluster. */
  left: boolean;
}

/** Lifeguard's local health score. 0 is healthy; a higher score means that this node itself may be slow. */
export class Awareness {
  #score = 0;
  readonly #max: number;

  constructor(maxMultiplier: number) {
    this.#max = maxMultiplier - 1;
  }

  get score(): number {
    return this.#score;
  }

  /** Adds `delta` to this node's local health score, and clamps the result to the valid range. */
  apply(delta: number): void {
    this.#score = Math.min(Math.max(this.#score + delta, 0), this.#max);
  }

  /**
   * Returns the timeout multiplied by one plus this node's health score, so that a node that is unhealthy
   * itself waits longer for others.
   */
  scale(timeoutMs: number): number {
    return timeoutMs * (this.#score + 1);
  }
}
