import { DecodeError } from "../codec/error.ts";
import { MsgpackReader, type RememberedStrings } from "../codec/msgpack_reader.ts";
import { SerfType, type UserEventMessage } from "../codec/serf_messages.ts";
import {
  decodeSerfPushPull,
  emptySerfPushPull,
  encodeSerfPushPull,
  type KnownSlots,
  type SerfPushPull,
} from "../codec/serf_push_pull.ts";
import { NodeState } from "../codec/types.ts";
import type { KeyManager } from "./key_queries.ts";
import { MemberStatus } from "./member.ts";
import type { Members } from "./members.ts";
import type { QueryLog } from "./query_log.ts";
import type { UserEvents } from "./user_events.ts";

/** Options for {@linkcode PushPullState}. */
export interface PushPullStateOptions {
  members: Members;
  userEvents: UserEvents;
  queryLog: QueryLog;
  keys: KeyManager;
  selfName: string;
  /** Cache of short strings for the msgpack decoder. */
  strings: RememberedStrings;
  /** Whether to include the key ring in push/pulls; true only if packets are encrypted. */
  sendKeys: boolean;
  /** Handles an event from a peer's state. */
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

  /** Ends the effect of one {@linkcode ignoreOld} call. */
  deliverOld(): void {
    this.#ignoringOld--;
  }

  /** Returns this node's encoded state. */
  local(): Uint8Array {
    const { members, userEvents, queryLog, keys, sendKeys } = this.#options;
    const statusLTimes: [string, number][] = [];
    for (const member of members.values()) {
      // A Lamport time of 0 has no effect in a merge, so it is omitted. Members that left are always
      // included.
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
      keyring: sendKeys ? keys.state() : undefined,
      from: keys.encrypted ? this.#options.selfName : undefined,
      absentKeys: sendKeys && keys.encrypted ? [...keys.absentKeys()] : [],
    });
  }

  /** Returns the state to send when joining with a removed key: only this node's name. */
  rejoin(): Uint8Array {
    return encodeSerfPushPull({ ...emptySerfPushPull(), from: this.#options.selfName });
  }

  /**
   * Returns the response to a node that sent its state encrypted with a removed key. The response contains the current key ring,
   * encrypted for that node. Undefined if the node's public key is unknown or the rate limit is exceeded.
   */
  answerRejoin(bytes: Uint8Array, nowMs: number): Uint8Array | undefined {
    const { members, keys, selfName } = this.#options;
    const { from } = this.#decode(bytes);
    const sealedRing = from === undefined
      ? undefined
      : keys.sealFor(from, { member: members.get(from), nowMs });
    return sealedRing && encodeSerfPushPull({ ...emptySerfPushPull(), from: selfName, sealedRing });
  }

  /**
   * Merges a peer's state. Returns true if the state contained a key ring encrypted for this node, and this ring changed the keys.
   *
   * - `join`: whether the push/pull is part of a join.
   * - `byRetiredKey`: whether the state was encrypted with a removed key. If so, everything except a key ring encrypted for this
   *   node is ignored.
   */
  merge(bytes: Uint8Array, options: { join: boolean; byRetiredKey: boolean; nowMs: number }): boolean {
    const { members, userEvents, queryLog, keys } = this.#options;
    const state = this.#decode(bytes, userEvents.known());
    const { sealedRing, from = "" } = state;
    if (sealedRing !== undefined) {
      return keys.open(sealedRing, {
        name: from,
        member: members.get(from),
        byRetiredKey: options.byRetiredKey,
      });
    }
    if (options.byRetiredKey) return false;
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
    if (state.keyring !== undefined) keys.merge(state.keyring);
    for (const [name, publicKey] of state.absentKeys) {
      if (members.get(name) === undefined) keys.learn(name, publicKey);
    }
    return false;
  }

  /**
   * Reports whether a leave in a peer's state applies. It is outdated if the member is unknown, or still alive after memberlist has
   * merged that state: the member may have returned, and would not receive the leave to refute it. A leave of this node applies, so
   * that this node refutes it.
   */
  #acceptsLeave(name: string): boolean {
    const { members, selfName } = this.#options;
    const member = members.get(name);
    return member !== undefined && (name === selfName || member.state !== NodeState.alive);
  }

  #decode(bytes: Uint8Array, known?: KnownSlots): SerfPushPull {
    if (bytes[0] !== SerfType.pushPull) {
      throw new DecodeError("Serf state", `type ${bytes[0]} is no push/pull`);
    }
    return decodeSerfPushPull(this.#reader.reset(bytes, 1), known);
  }
}
