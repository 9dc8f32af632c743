import type { Finding as FindingMessage } from "../../../../proto/gen/hypercore/v1/loss_pb.ts";
import type { Fate } from "./forecast.ts";

/** Statuses of findings, the least severe first. */
export const STATUSES = ["ok", "warning", "critical"] as const;

/** A line of `hypercore check`; see the message `Finding`. */
export interface Finding extends Pick<FindingMessage, "topic" | "subject" | "text" | "remedy"> {
  status: typeof STATUSES[number];
  commands?: string[];
  outcome?: Fate["outcome"] | "down" | "unhealthy";
  maxLossMs?: number;
  /** Ids of the nodes of which any one explains it, if that node has failed. `withCauses` makes `cause` of them. */
  blamed?: readonly string[];
  cause?: string;
  summary?: { text: string; remedy: string };
}
