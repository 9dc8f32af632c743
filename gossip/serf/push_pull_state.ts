import { DecodeError } from "../codec/error.ts";
import { MsgpackReader, type StringCache } from "../codec/msgpack_reader.ts";
import { SerfType, type UserEventMessage } from "../codec/serf_messages.ts";
import {
  decodeSerfPushPull,
  encodeSerfPushPull,
  type KnownSlots,
  type SerfPushPull,
} from "../codec/serf_push_pull.ts";
import { NodeState } from "../codec/types.ts";
import { MemberStatus } from "./member.ts";
import type { Members } from "./members.ts";
import type { QueryLog } from "./query_log.ts";
import type { UserEvents } from "./user_events.ts";

export interface PushPullStateOptions {
  members: Members;
  userEvents: UserEvents;
  queryLog: QueryLog;
  selfName: string;
  /** Cache of short strings for the msgpack decoder. */
  strings: StringCache;
  /** Handles a user event that arrived in a peer's push/pull state. */
  takeUserEvent(event: UserEventMessage): void;
}

/** Serf's part of push/pulls: encodes this node's state and merges that of a peer. */
export class PushPullState {
  readonly #options: PushPullStateOptions;
  readonly #reader: MsgpackReader;
  #ignoringOld = 0;

  constructor(options: PushPullStateOptions) {
    this.#options = options;
    this.#reader = new MsgpackReader({ strings: options.strings });
  }

  /** Makes joins ignore user events that were sent before the join, until {@linkcode deliverOld} is called. Calls can be nested. */
  ignoreOld(): void {
    this.#ignoringOld++;
  }

  /**
   * Ends one {@linkcode ignoreOld} call. Once all such calls have ended, a join delivers the user events from
   * before the join again.
   */
  deliverOld(): void {
    this.#ignoringOld--;
  }

  /** Encodes Serf's part of this node's state, to be sent in an exchange of full states (push/pull). */
  local(): Uint8Array {
    const { members, userEvents, queryLog } = this.#options;
    const statusLTimes: [string, number][] = [];
    for (const member of members.values()) {
      // Omit a member whose status has the Lamport time 0, because the peer would ignore that entry when it
      // merges this state. Members that have left are always included.
      const { name, statusLTime, status } = member;
      if (statusLTime > 0 || status === MemberStatus.left) statusLTimes.push([name, statusLTime]);
    }
    return encodeSerfPushPull({
      ltime: members.clock.time,
      statusLTimes,
      leftMembers: Array.from(members.left, (member) => member.name),
      eventLTime: userEvents.clock.time,
      events: userEvents.slots(),
      queryLTime: queryLog.clock.time,
    });
  }

  /** Merges a peer's state. `join`: whether the push/pull is part of a join. */
  merge(bytes: Uint8Array, options: { join: boolean; nowMs: number }): void {
    const { members, userEvents, queryLog } = this.#options;
    const state = this.#decode(bytes, userEvents.known());
    if (state.ltime > 0) members.clock.adopt(state.ltime - 1);
    const believed = state.eventLTime > 0 && userEvents.clock.adopt(state.eventLTime - 1);
    if (state.queryLTime > 0) queryLog.clock.adopt(state.queryLTime - 1);
    const left = new Set(state.leftMembers);
    for (const [node, ltime] of state.statusLTimes) {
      if (!left.has(node)) members.joinIntent({ ltime, node }, options.nowMs);
      else if (this.#acceptsLeave(node)) {
        members.leaveIntent({ ltime: ltime + 1, node, prune: false }, options.nowMs);
      }
    }
    if (options.join && believed && this.#ignoringOld > 0) {
      userEvents.minTime = Math.max(userEvents.minTime, state.eventLTime);
    }
    for (const slot of state.events) {
      for (const event of slot.events) {
        this.#options.takeUserEvent({ ltime: slot.ltime, ...event, coalesce: false });
      }
    }
  }

  /**
   * Reports whether to believe a peer's full state when it says that a member has left.
   *
   * It is not believed if the member is unknown, or if memberlist still considers the member alive. Such a
   * member may have rejoined, and would never hear the claim in order to refute it. A claim about the local
   * node is always applied, so that this node refutes it.
   */
  #acceptsLeave(name: string): boolean {
    const { members, selfName } = this.#options;
    const member = members.get(name);
    return member !== undefined && (name === selfName || member.state !== NodeState.alive);
  }

  #decode(bytes: Uint8Array, known: KnownSlots): SerfPushPull {
    if (bytes[0] !== SerfType.pushPull) {
      throw new DecodeError("Serf state", `type ${bytes[0]} is not a push/pull`);
    }
    return decodeSerfPushPull(this.#reader.reset(bytes, 1), known);
  }
}
