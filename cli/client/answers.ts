import { type Finding, LossService } from "../../proto/gen/hypercore/v1/loss_pb.ts";
import { type Api, apiError } from "./mod.ts";

/**
 * Timeout for fetching the cluster's status summary, in milliseconds. During an outage, the agent may be
 * waiting for a node that has just failed.
 */
const TIMEOUT_MS = 5_000;

/** The status summary that a command prints before its own output. */
export interface StatusSummary {
  /**
   * One line for each question: Is everything running? Was data lost? How old is the last backup? The text is
   * not yet sanitized for a terminal.
   */
  answers: string[];
  /** The current problems, excluding forecasts. */
  findings: Finding[];
}

/**
 * Fetches the status summary of one application, or of everything that the token may see. Never rejects: if
 * the call fails, `answers` holds the error message.
 */
export async function readStatusSummary(api: Api, application?: string): Promise<StatusSummary> {
  try {
    const { answers, findings } = await api.client(LossService)
      .listFindings({ application }, { timeoutMs: TIMEOUT_MS });
    const all = [answers?.running, answers?.data, answers?.backup];
    return { answers: all.flatMap((answer) => answer?.text ?? []), findings };
  } catch (error) {
    const { message } = apiError(
      "Cannot tell whether data was lost, or how old the last backup is",
      api,
      error,
    );
    return { answers: [message], findings: [] };
  }
}
