import type { Finding as FindingMessage } from "../../../../proto/gen/hypercore/v1/loss_pb.ts";
import type { PredictedOutcome } from "./forecast.ts";

/** Statuses of findings, the least severe first. */
const STATUSES = ["ok", "warning", "critical"] as const;

/** One entry in the output of `hypercore check`; see the protobuf message `Finding`. */
export interface Finding extends Pick<FindingMessage, "topic" | "subject" | "text" | "remedy"> {
  status: typeof STATUSES[number];
  /**
   * Distinguishes this finding from other findings with the same topic and subject, for example by a node's
   * name. Stays the same for as long as the problem lasts.
   */
  aspect?: string;
  /** Set if this check result describes what a future failure would cause, rather than a current problem. */
  isForecast?: boolean;
  /** Set if this result of a check should be shown to the user although its status is `ok`. */
  isNote?: boolean;
  /**
   * Set if this result comes from earlier probes rather than from the current health check. It is the time of
   * those probes, in milliseconds since the Unix epoch.
   */
  probedAtMs?: number;
  /** How long the problem must last before the webhook reports it, in milliseconds, because it often ends by itself. */
  graceMs?: number;
  /** The beginning of `text` that states the problem, if an explanation follows. */
  claim?: string;
  commands?: string[];
  outcome?: PredictedOutcome["outcome"] | "down" | "unhealthy";
  /** Set if the subject counts as down, but may still serve on a node whose agent does not respond. */
  mayServe?: boolean;
  /** Set if the text gives no other reason for the problem than unreachable nodes. */
  namesOnlyUnreachable?: boolean;
  maxLossMs?: number;
  /**
   * Ids of nodes whose failure would explain this problem; any one of them is enough. `withCauses` derives
   * `cause` from this list.
   */
  blamed?: readonly string[];
  cause?: string;
  summary?: { text: string; remedy: string };
}

/** Returns the wording of a finding that states a problem and then explains it. */
export function explained(claim: string, explanation: string): { claim: string; text: string } {
  return { claim, text: `${claim}: ${explanation}` };
}

/** The fields that identify a finding (a result of the cluster check) for as long as its problem lasts. */
export type Identity = Pick<Finding, "topic" | "subject" | "aspect">;

export function identityOf({ topic, subject, aspect = "" }: Identity): string {
  return `${topic} ${subject} ${aspect}`;
}

/** Orders findings by severity, the worst first, and then by topic and subject. */
export function compareFindings(a: Finding, b: Finding): number {
  return STATUSES.indexOf(b.status) - STATUSES.indexOf(a.status) || a.topic.localeCompare(b.topic) ||
    a.subject.localeCompare(b.subject);
}

/** Returns whether a finding reports a current problem, as opposed to an `ok` note or a forecast. */
export function isWrongNow({ status, isForecast }: Finding): boolean {
  return status !== "ok" && !isForecast;
}
