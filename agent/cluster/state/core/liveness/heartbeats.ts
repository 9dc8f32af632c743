import { create, type MessageInitShape, toBinary } from "@bufbuild/protobuf";
import { type DirectMessage, DirectMessageSchema } from "../../../../../proto/gen/hypercore/v1/peer_pb.ts";
import type { CoreContext } from "../context.ts";
import type { FailureDetector } from "./failure_detector.ts";
import {
  HEARTBEAT_MS,
  MAX_COMPARED_NODES,
  MAX_ROLL_CALL_FETCHES,
  QUORUM_LOOK_MS,
  ROLL_CALL_BATCH,
} from "../limits.ts";
import { type NodeView, versionOf } from "../state_table.ts";
import type { StateTracker } from "../state_tracker.ts";
import { bucketOf, BUCKETS } from "./version_summary.ts";

/** Room for the nodes in one reply to a comparison, and the most that one of them needs beside its id; bytes. */
const REPLY_BYTES = 1_100, ENTRY_BYTES = 36;
/** Step by which the additional receiver of heartbeats advances on the ring. A prime above `MAX_STATES`, so that each node gets its turn. */
const STRIDE = 104_729;

export interface HeartbeatsOptions {
  tracker: Pick<StateTracker, "heartbeat" | "versionExists" | "hasFetchedAll">;
  detector: Pick<FailureDetector, "stale" | "check" | "reachedByOthers">;
  /** Returns the digest of this node's records. */
  records: () => bigint;
}

/**
 * Sends and answers direct messages. A periodic heartbeat goes to this node's watchers and to one other node, each in turn. It
 * summarizes the states of all nodes, so that its receivers find the changes that gossip has not brought them (anti-entropy).
 */
export class Heartbeats {
  readonly #context: CoreContext;
  readonly #options: HeartbeatsOptions;
  #dueMs = 0;
  /** Position on the ring of the last additional receiver. */
  #turn: number;
  /** Time of the last round of a roll call, and the position on the ring at which the next one continues. */
  #roll = { atMs: -Infinity, next: 0 };
  /** Number of periodic heartbeats. */
  sent = 0;

  constructor(context: CoreContext, options: HeartbeatsOptions) {
    this.#context = context;
    this.#options = options;
    this.#turn = context.random.int(STRIDE);
    context.callRoll = (sinceMs) => this.#callRoll(sinceMs);
  }

  /** Sends the periodic heartbeat if it is due, and asks the stale nodes for theirs. */
  tick(): void {
    const { nowMs, random, ring, own, table } = this.#context;
    if (nowMs < this.nextMs()) return;
    this.#dueMs = nowMs + HEARTBEAT_MS * (0.9 + 0.1 * random.float());
    this.sent++;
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
    // Until gossip reports a new member, its messages are neither wrong nor useful.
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

  /** Tells a node what this one knows of the nodes in the buckets that differ from `theirs`. */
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

  /** Asks the next live nodes that were not heard from after `sinceMs`. Must be repeated until enough have replied. */
  #callRoll(sinceMs: number): void {
    const { nowMs, size, ring: { others } } = this.#context;
    if (nowMs - this.#roll.atMs < QUORUM_LOOK_MS) return;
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
    // Others would fetch a state that lacks this node's workloads.
    if (nodeIds.length === 0 || own.at.version === 0n) return;
    const message = create(DirectMessageSchema, { heartbeat: own.heartbeat(), ...content });
    this.#context.emit({ kind: "direct", nodeIds, payload: toBinary(DirectMessageSchema, message) });
  }
}

/** Splits nodes into groups that each fit into a reply. */
function inPackets(views: readonly NodeView[]): NodeView[][] {
  const packets: NodeView[][] = [];
  let room = 0;
  for (const view of views) {
    const bytes = view.id.length + ENTRY_BYTES;
    if (bytes > room) {
      packets.push([]);
      room = REPLY_BYTES;
    }
    packets.at(-1)!.push(view);
    room -= bytes;
  }
  return packets;
}
