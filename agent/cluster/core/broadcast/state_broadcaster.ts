import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import type { Random } from "../../../../gossip/random.ts";
import {
  type Doubt,
  DoubtSchema,
  HeartbeatSchema,
  type StateUpdate,
  StateUpdateSchema,
} from "../../../../proto/gen/hypercore/v1/peer_pb.ts";
import { type ClusterEffect, deriveAgain, type StateVersion } from "../contract.ts";
import {
  DELTA_REFILL_MS,
  EVENT_OVERHEAD_BYTES,
  HEARTBEAT_MS,
  HEARTBEATS_PER_DIGEST,
  MAX_DELTAS,
  MAX_EVENT_BYTES,
  MAX_FILTERED_EVENT_BYTES,
  REFUTE_MS,
} from "../limits.ts";
import type { OwnState } from "./own_state.ts";
import { GOSSIP } from "../tags.ts";

type Event = ClusterEffect & { kind: "event" };

/** Tolerance for rounding errors in the fill level of the token bucket, in tokens. */
const ROUNDING = 1e-6;

interface StateBroadcasterOptions {
  own: OwnState;
  random: Random;
  isMixed: () => boolean;
  records: () => bigint;
}

/**
 * Broadcasts this node's state by gossip. Sends each state change, and one heartbeat after the last change
 * for nodes that missed it. A token bucket limits the rate. Changes are sent immediately while the bucket has
 * tokens; otherwise, they are coalesced into one later event.
 */
export class StateBroadcaster {
  readonly #options: StateBroadcasterOptions;
  #announced: StateVersion;
  #tokens = MAX_DELTAS;
  #tokensAtMs = 0;
  /**
   * When the next gossiped heartbeat is due. A heartbeat is sent after a state change, or to refute a report
   * that this node is silent.
   */
  #beatMs = Infinity;
  #refuteMs = -Infinity;

  /**
   * Whether this node has written records that it could not broadcast. The next event announces the records'
   * digest instead.
   */
  #hasNewRecords = false;
  /** The digest of this node's records that was last sent to other members by gossip. */
  #digest = 0n;
  /**
   * Number of gossip events that this node has sent since it last included the digest of its records in one.
   */
  #eventsSinceDigest = 0;

  /**
   * `isMixed` returns whether the cluster has nodes that run the upstream Go implementation, from which
   * events must be hidden. `records` returns the digest of this node's records.
   */
  constructor(options: StateBroadcasterOptions) {
    this.#options = options;
    this.#announced = options.own.at;
  }

  /**
   * Returns the events to send after a state change. `updates` contains one delta per new version, or nothing if the change is too
   * large to be sent as events.
   */
  changed(updates: readonly StateUpdate[], nowMs: number): Event[] {
    this.#refill(nowMs);
    const isNext = updates.length > 0 && updates[0].baseVersion === this.#announced.version;
    if (!isNext || updates.length > this.#tokens + ROUNDING) return this.tick(nowMs);
    const events = updates.map((update) => this.#deltaEvent(update));
    if (!events.every((event) => event !== undefined)) return this.tick(nowMs);
    this.#tokens -= events.length;
    this.#said({ nowMs, isNews: true });
    return events;
  }

  /**
   * Returns the events to send after this node has written a record. If the record is too large or exceeds the rate limit, it is
   * not broadcast. Instead, a heartbeat announces the digest of all records, and the other nodes fetch the new record.
   */
  recordWritten(payload: Uint8Array, nowMs: number): Event[] {
    this.#refill(nowMs);
    // Broadcast the record as a Serf query, not as a user event. Serf would resend a user event in its
    // periodic full-state syncs, which is wasteful: a node that misses the record notices that by comparing
    // digests, and fetches it.
    const event = this.#event(GOSSIP.record, payload, true);
    if (event === undefined || this.#tokens < 1 - ROUNDING) {
      this.#hasNewRecords = true;
      return this.tick(nowMs);
    }
    this.#tokens -= 1;
    this.#beatMs = Math.min(this.#beatMs, nowMs + HEARTBEAT_MS);
    return [event];
  }

  /** Schedules a heartbeat to refute another node's suspicion that this node has failed. */
  refute(nowMs: number): void {
    // Schedule a heartbeat that refutes the suspicion, unless one is already scheduled.
    if (this.#refuteMs <= nowMs) this.#refuteMs = Math.max(nowMs, this.#refuteMs + REFUTE_MS);
    this.#beatMs = Math.min(this.#beatMs, this.#refuteMs);
  }

  /** Returns the gossip event that tells all nodes that another node's heartbeats are missing. */
  doubt(doubt: Pick<Doubt, "nodeId" | "silentMs" | "watcherId">): Event {
    const payload = toBinary(DoubtSchema, create(DoubtSchema, doubt));
    return { kind: "event", name: GOSSIP.doubt, payload, agentsOnly: this.#options.isMixed() };
  }

  /**
   * Returns an event with all unannounced changes, or a heartbeat if one is due. Returns no events if neither applies, or if the
   * rate limit is reached.
   */
  tick(nowMs: number): Event[] {
    const { version } = this.#options.own.at;
    if (version === 0n) return [];
    this.#refill(nowMs);
    const isBehind = !isSame(this.#announced, this.#options.own.at);
    const isNews = isBehind || this.#hasNewRecords;
    if (isNews ? this.#tokens < 1 - ROUNDING : nowMs < this.#beatMs) return [];
    const event = isBehind ? this.#deltaEvent(this.#options.own.since(this.#announced)) : undefined;
    this.#tokens = Math.max(0, this.#tokens - 1);
    this.#said({ nowMs, isNews });
    return [event ?? this.#heartbeatEvent()];
  }

  /** Returns when {@linkcode tick} must be called next, in milliseconds of the monotonic `SteadyClock`. */
  nextMs(): number {
    if (this.#options.own.at.version === 0n) return Infinity;
    if (isSame(this.#announced, this.#options.own.at) && !this.#hasNewRecords) return this.#beatMs;
    return this.#tokensAtMs + Math.max(0, 1 - this.#tokens) * DELTA_REFILL_MS;
  }

  #refill(nowMs: number): void {
    this.#tokens = Math.min(MAX_DELTAS, this.#tokens + (nowMs - this.#tokensAtMs) / DELTA_REFILL_MS);
    this.#tokensAtMs = nowMs;
  }

  #said({ nowMs, isNews }: { nowMs: number; isNews: boolean }): void {
    this.#announced = this.#options.own.at;
    this.#hasNewRecords = false;
    const share = 0.9 + 0.1 * this.#options.random.float();
    this.#beatMs = isNews ? nowMs + share * HEARTBEAT_MS : Infinity;
  }

  /** Returns the event that announces a state change; undefined if the change is too large for an event. */
  #deltaEvent(update: StateUpdate): Event | undefined {
    return this.#event(
      GOSSIP.stateDelta,
      toBinary(StateUpdateSchema, { ...update, records: this.#nextDigest() }),
    );
  }

  #heartbeatEvent(): Event {
    const payload = toBinary(HeartbeatSchema, {
      ...this.#options.own.heartbeat(),
      records: this.#nextDigest(),
    });
    return { kind: "event", name: GOSSIP.heartbeat, payload, agentsOnly: this.#options.isMixed() };
  }

  /**
   * Returns the digest of this node's records to include in the next gossip event, or 0 if a recent event
   * already contained the same digest.
   */
  #nextDigest(): bigint {
    const digest = this.#options.records();
    if (digest === this.#digest && ++this.#eventsSinceDigest < HEARTBEATS_PER_DIGEST) return 0n;
    this.#digest = digest;
    this.#eventsSinceDigest = 0;
    return digest;
  }

  #event(name: string, payload: Uint8Array, agentsOnly = this.#options.isMixed()): Event | undefined {
    const limit = agentsOnly ? MAX_FILTERED_EVENT_BYTES : MAX_EVENT_BYTES;
    const bytes = name.length + payload.length + EVENT_OVERHEAD_BYTES;
    return bytes > limit ? undefined : { kind: "event", name, payload, agentsOnly };
  }
}

function isSame(a: StateVersion, b: StateVersion): boolean {
  return a.incarnation === b.incarnation && a.version === b.version;
}

/**
 * Returns the subject of a Serf user event. In the gossip queue, a newer event replaces a pending one with the same subject. The
 * subject of a heartbeat is the id of its node. Other events have no subject (undefined).
 */
export function clusterEventSubject(
  { name, payload }: { name: string; payload: Uint8Array },
  derive = deriveAgain,
): string | undefined {
  if (name !== GOSSIP.heartbeat) return undefined;
  try {
    return derive(payload, undefined, () => fromBinary(HeartbeatSchema, payload)).nodeId;
  } catch {
    return undefined;
  }
}
