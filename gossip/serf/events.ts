import type { MemberInfo } from "./member.ts";

/**
 * Kinds of member events. `member-update`: tags or address changed, or a leaving member is alive again. `member-reap`: removed from
 * the list.
 */
export type MemberEventKind =
  | "member-join"
  | "member-leave"
  | "member-failed"
  | "member-update"
  | "member-reap";

/** A change of one or more members. */
export interface MemberEvent<Kind extends MemberEventKind = MemberEventKind> {
  kind: Kind;
  members: MemberInfo[];
}

/** User event, as delivered to the application. */
export interface UserEvent {
  kind: "user";
  ltime: number;
  name: string;
  payload: Uint8Array;
  coalesce: boolean;
}

/** A payload that another member has sent to this node with `sendDirect`. */
export interface DirectEvent {
  kind: "direct";
  payload: Uint8Array;
}

/** Query from a member, to be answered before its deadline. */
export interface QueryEvent {
  kind: "query";
  ltime: number;
  id: number;
  name: string;
  payload: Uint8Array;
  sourceNode: string;
  /** Deadline for the response, in milliseconds on the node's monotonic clock. */
  deadlineMs: number;
}

/**
 * Outcome of a probe. `rttMs` is set only for `direct`. Values of `via`:
 *
 * - `direct`: ack within the probe timeout.
 * - `late`: ack after the timeout, or to an indirect ping.
 * - `stream`: ack by TCP only.
 * - `failed`: no ack.
 */
export interface ProbeOutcome {
  kind: "probe";
  node: string;
  via: "direct" | "late" | "stream" | "failed";
  rttMs: number | undefined;
}

/** Events that a Serf node emits to the application. */
export type SerfEvent =
  | MemberEvent<"member-join">
  | MemberEvent<"member-leave">
  | MemberEvent<"member-failed">
  | MemberEvent<"member-update">
  | MemberEvent<"member-reap">
  | UserEvent
  | DirectEvent
  | QueryEvent
  | ProbeOutcome
  /** The key ring has changed and should be persisted. `keys` contains the raw keys, the primary first. */
  | { kind: "keyring"; keys: Uint8Array[] }
  /** Two nodes claim the same `name`. One of them may be this node. `other` is the address of the node whose claim was rejected. */
  | { kind: "name-conflict"; name: string; other: string }
  /**
   * This node has lost name conflict resolution and must stop. `answers` is the number of members that responded, and `votes` the
   * number of responses that contained this node's address.
   */
  | { kind: "name-lost"; votes: number; answers: number };
