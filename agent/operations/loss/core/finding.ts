import type { Finding as FindingMessage } from "../../../../proto/gen/hypercore/v1/loss_pb.ts";
import type { PredictedOutcome } from "./forecast.ts";

/** Statuses of findings, the least severe first. */
export const STATUSES = ["ok", "warning", "critical"] as const;

/** A line of `hypercore check`; see the message `Finding`. */
export interface Finding extends Pick<FindingMessage, "topic" | "subject" | "text" | "remedy"> {
  status: typeof STATUSES[number];
  /** Tells it from other findings with its topic and subject. Stays the same while the problem lasts. */
  aspect?: string;
  /** Set if it says what a failure would cost, and not what is wrong now. */
  isForecast?: boolean;
  /** Set if the owner should know of it although its status is `ok`. */
  isNote?: boolean;
  /** Time of the probes that have revealed it, milliseconds since the epoch; absent if it is of this moment. */
  probedAtMs?: number;
  commands?: string[];
  outcome?: PredictedOutcome["outcome"] | "down" | "unhealthy";
  maxLossMs?: number;
  /** Ids of the nodes of which any one explains it, if that node has failed. `withCauses` makes `cause` of them. */
  blamed?: readonly string[];
  cause?: string;
  summary?: { text: string; remedy: string };
}

/** What stays the same in a finding while its problem lasts. */
export type Identity = Pick<Finding, "topic" | "subject" | "aspect">;

export function identityOf({ topic, subject, aspect = "" }: Identity): string {
  return `${topic} ${subject} ${aspect}`;
}

/** Reports whether a finding is neither a remark nor a forecast. */
export function isWrongNow({ status, isForecast }: Finding): boolean {
  return status !== "ok" && !isForecast;
}
