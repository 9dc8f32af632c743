import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import { ClusterEventSchema } from "../../../proto/gen/hypercore/v1/cluster_event_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { type SealingKeys, sealMessage, unsealMessage } from "../records/sealing.ts";
import { type ClusterEventInit, type ClusterEvents, splitNote } from "./cluster_events.ts";
import { GOSSIP } from "../core/tags.ts";
import type { SerfMember } from "./serf_member.ts";

/**
 * Maximum number of events about one application or workload that a node gossips per minute. Further events
 * stay local to that node.
 */
export const MAX_SHARED_PER_NAME = 10;
/** Maximum total number of events that a node gossips per minute. Membership events are exempt. */
export const MAX_SHARED_EVENTS = 60;
const MINUTE_MS = 60_000;
/** Length to which the text of a note is truncated so that it fits into a packet, in characters. */
const MAX_NOTE_LENGTH = 500;
const CONTEXT = "hypercore gossip event 1";

export interface SharedEventsOptions {
  events: Pick<ClusterEvents, "emit" | "listen">;
  membership: Pick<SerfMember, "notifyAgents" | "self">;
  keys: SealingKeys;
  /** Monotonic clock, in milliseconds. */
  steadyMs: () => number;
  log: Log;
}

/**
 * Gossips the cluster events that only this node has observed, so that they survive this node's failure. Also
 * emits the events that other nodes gossip.
 */
export class SharedEvents {
  readonly #options: SharedEventsOptions;
  /** The events that this node has gossiped in the last minute, for rate limiting. */
  #sent: { atMs: number; owner: string }[] = [];

  constructor(options: SharedEventsOptions) {
    this.#options = options;
    options.events.listen((event, { isShared }) => isShared && this.#send(event));
  }

  /**
   * Handles a cluster event that another node has shared through the gossip query {@linkcode GOSSIP.event}.
   * Ignores it unless a member has encrypted it.
   */
  received({ sourceNode, payload }: { sourceNode: string; payload: Uint8Array }): void {
    const { events, membership, keys, log } = this.#options;
    if (sourceNode === membership.self.name) return; // Serf delivers a query to its sender too.
    try {
      const content = unsealMessage(payload, { keys, context: CONTEXT });
      if (content === undefined) return;
      const { node, name, event, publicLength, subject } = fromBinary(ClusterEventSchema, content);
      if (event.case !== "note") return events.emit(node, event, { name });
      const { text, privateReason } = splitNote(event.value, publicLength);
      events.emit(node, { case: "note", value: text }, { name, privateReason, subject });
    } catch (error) {
      log.debug("ignoring a damaged event of another node", { reason: reasonOf(error) });
    }
  }

  #send({ node, name = "", event, publicLength, subject }: ClusterEventInit): void {
    const { membership, keys, log } = this.#options;
    if (event?.case !== "member" && !this.#admit(name.split("/")[0])) return;
    if (event?.case === "note") event = { case: "note", value: event.value.slice(0, MAX_NOTE_LENGTH) };
    const content = toBinary(
      ClusterEventSchema,
      create(ClusterEventSchema, { node, name, event, publicLength, subject }),
    );
    try {
      membership.notifyAgents(GOSSIP.event, sealMessage(content, { keys, context: CONTEXT }));
    } catch (error) {
      log.warn("cannot send an event to the cluster", { error: reasonOf(error) });
    }
  }

  #admit(owner: string): boolean {
    const atMs = this.#options.steadyMs();
    const sent = this.#sent = this.#sent.filter((each) => each.atMs > atMs - MINUTE_MS);
    const own = sent.filter((each) => each.owner === owner);
    if (sent.length >= MAX_SHARED_EVENTS || own.length >= MAX_SHARED_PER_NAME) return false;
    sent.push({ atMs, owner });
    return true;
  }
}
