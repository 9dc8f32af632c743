import { create, type MessageInitShape, toBinary } from "@bufbuild/protobuf";
import { type DirectMessage, DirectMessageSchema } from "../../../../proto/gen/hypercore/v1/peer_pb.ts";
import type { CoreContext } from "../context.ts";
import type { FailureDetector } from "./failure_detector.ts";
import {
  HEARTBEAT_MS,
  MAX_COMPARED_NODES,
  MAX_ROLL_CALL_FETCHES,
  QUORUM_POLL_MS,
  ROLL_CALL_BATCH,
} from "../limits.ts";
import { type NodeView, versionOf } from "../state_table.ts";
import type { StateTracker } from "../broadcast/state_tracker.ts";
import { bucketOf, BUCKETS } from "./version_summary.ts";

/**
 * `REPLY_BYTES` is the space for node entries in one reply, when two nodes compare the state versions that
 * they know. `ENTRY_BYTES` is the maximum size of one entry without its node id.
 */
const REPLY_BYTES = 1_100, ENTRY_BYTES = 36;
/**
 * Each heartbeat also goes to one extra node. After each heartbeat, that extra receiver advances by this many
 * positions in the ring of nodes. The number is a prime above `MAX_STATES`, so that every node gets a turn.
 */
const STRIDE = 104_729;

export interface HeartbeatsOptions {
  tracker: Pick<StateTracker, "heartbeat" | "versionExists" | "hasFetchedAll">;
  detector: Pick<FailureDetector, "stale" | "check" | "reachedByOthers">;
  /** Returns the digest of this node's records. */
  records: () => bigint;
}

/**
 * Sends heartbeats and handles direct messages between nodes. A periodic heartbeat goes to this node's
 * watchers and to one extra node, which rotates. The heartbeat includes a digest of all nodes' states, so
 * that receivers can detect changes that gossip failed to deliver (anti-entropy).
 */
export class Heartbeats {
  readonly #context: CoreContext;
  readonly #options: HeartbeatsOptions;
  #dueMs = 0;
  /**
   * Each heartbeat goes to the nodes that watch this node, and to one extra node that changes each time. This
   * is the position of the last extra node in the ring of nodes.
   */
  #turn: number;
  /**
   * Progress of the check of which members are still reachable (the roll call): the time of its last round,
   * and the position in the ring of nodes at which the next round continues.
   */
  #roll = { atMs: -Infinity, next: 0 };

  constructor(context: CoreContext, options: HeartbeatsOptions) {
    this.#context = context;
    this.#options = options;
    this.#turn = context.random.int(STRIDE);
    context.callRoll = (sinceMs) => this.#callRoll(sinceMs);
  }

  /** Sends the periodic heartbeat if it is due, and asks the stale nodes for a heartbeat. */
  tick(): void {
    const { nowMs, random, ring, own, table } = this.#context;
    if (nowMs < this.nextMs()) return;
    this.#dueMs = nowMs + HEARTBEAT_MS * (0.9 + 0.1 * random.float());
    if (ring.others.length === 0) return;
    this.#turn = (this.#turn + STRIDE) % ring.others.length;
    const receivers = new Set(ring.watchers());
    const extra = ring.others[this.#turn];
    if (extra.life === "live") receivers.add(extra);
    const heartbeat = { ...own.heartbeat(), records: this.#options.records() };
    this.#send(Array.from(receivers, ({ id }) => id), { heartbeat, summary: table.summary.total(heartbeat) });
    this.ask(this.#options.detector.stale().map(({ id }) => id));
  }

  nextMs(): number {
    return this.#context.own.at.version === 0n ? Infinity : this.#dueMs;
  }

  /** Asks nodes for a heartbeat. */
  ask(nodeIds: readonly string[]): void {
    this.#send(nodeIds, { wantsReply: true });
  }

  received(message: DirectMessage): void {
    const { table, own } = this.#context;
    const { tracker, detector } = this.#options;
    const { heartbeat, summary } = message;
    // Ignore messages from a new member until gossip has reported that member. Such messages are not an
    // error.
    if (heartbeat === undefined || table.get(heartbeat.nodeId)?.kind !== "hypercore") return;
    tracker.heartbeat(heartbeat, "direct");
    const sender = [heartbeat.nodeId];
    if (message.wantsReply) this.#send(sender, {});
    if (message.buckets.length === BUCKETS) this.#listDifferences(sender, message.buckets);
    if (summary !== undefined && summary !== table.summary.total(own.heartbeat()) && tracker.hasFetchedAll) {
      this.#send(sender, { buckets: [...table.summary.buckets(own.heartbeat())] });
    }
    for (const version of message.live) {
      const view = table.get(version.nodeId);
      if (view?.kind !== "hypercore") continue;
      if (view.life === "live") tracker.versionExists(version);
      else detector.reachedByOthers(view);
    }
    for (const id of message.unreachableNodeIds) {
      const view = table.get(id);
      if (view !== undefined) detector.check(view);
    }
  }

  /**
   * Answers another node that compares its knowledge of all nodes' states with this node's. The nodes are
   * divided into hash buckets, and `theirs` has the other node's digest of each bucket. For every bucket that
   * differs, sends the state version and reachability of each node in it.
   */
  #listDifferences(to: readonly string[], theirs: readonly number[]): void {
    const { table, own, random } = this.#context;
    const ours = table.summary.buckets(own.heartbeat());
    const differing = table.nodes.values().filter(({ id, kind, life, state }) => {
      const bucket = bucketOf(id);
      return kind === "hypercore" && ours[bucket] !== theirs[bucket] && id !== to[0] &&
        (life === "live" ? state !== undefined : life !== "left");
    }).toArray();
    const first = differing.length > MAX_COMPARED_NODES ? random.int(differing.length) : 0;
    const listed = [...differing.slice(first), ...differing.slice(0, first)].slice(0, MAX_COMPARED_NODES);
    for (const views of inPackets(listed)) {
      this.#send(to, {
        live: views.filter(({ life }) => life === "live")
          .map(({ id, state }) => ({ nodeId: id, ...versionOf(state!), hash: state!.hash })),
        unreachableNodeIds: views.filter(({ life }) => life !== "live").map(({ id }) => id),
      });
    }
  }

  /**
   * Asks the next batch of live nodes that were not heard from after `sinceMs` for a heartbeat. Must be
   * called repeatedly until enough nodes have replied.
   */
  #callRoll(sinceMs: number): void {
    const { nowMs, size, ring: { others } } = this.#context;
    if (nowMs - this.#roll.atMs < QUORUM_POLL_MS) return;
    const isRepeated = nowMs - this.#roll.atMs < HEARTBEAT_MS;
    const isMissing = ({ life, heardMs }: NodeView) => life === "live" && heardMs <= sinceMs;
    const asked: string[] = [];
    let { next } = this.#roll;
    for (let i = 0; i < others.length && asked.length < ROLL_CALL_BATCH; i++, next++) {
      const view = others[next % others.length];
      if (isMissing(view)) asked.push(view.id);
    }
    this.#roll = { atMs: nowMs, next };
    this.ask(asked);
    if (isRepeated && size <= MAX_ROLL_CALL_FETCHES) asked.forEach(this.#context.refresh);
  }

  #send(
    nodeIds: readonly string[],
    content: Omit<MessageInitShape<typeof DirectMessageSchema>, "$typeName">,
  ): void {
    const { own } = this.#context;
    // Send no heartbeat before this node has published its first state. A heartbeat would make other nodes
    // fetch this node's state, which does not list its workloads yet.
    if (nodeIds.length === 0 || own.at.version === 0n) return;
    const message = create(DirectMessageSchema, { heartbeat: own.heartbeat(), ...content });
    this.#context.emit({ kind: "direct", nodeIds, payload: toBinary(DirectMessageSchema, message) });
  }
}

/** Splits a list of nodes into groups, so that the entries for each group fit into one reply packet. */
function inPackets(views: readonly NodeView[]): NodeView[][] {
  const packets: NodeView[][] = [];
  let freeSpace = 0;
  for (const view of views) {
    const bytes = view.id.length + ENTRY_BYTES;
    if (bytes > freeSpace) {
      packets.push([]);
      freeSpace = REPLY_BYTES;
    }
    packets.at(-1)!.push(view);
    freeSpace -= bytes;
  }
  return packets;
}
