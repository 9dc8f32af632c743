import { Code, ConnectError } from "@connectrpc/connect";
import { type Finding, LossService } from "../../proto/gen/hypercore/v1/loss_pb.ts";
import { type Api, apiError } from "./mod.ts";

/** Time that the agent has for the answers, in milliseconds. In an outage, it may wait for a node that has just failed. */
const TIMEOUT_MS = 5_000;

/** What a command prints before its own output. */
export interface Situation {
  /** One line for each of: Is everything running? Was data lost? How old is the last backup? Not yet safe for a terminal. */
  answers: string[];
  /** What is wrong now, without forecasts. */
  findings: Finding[];
}

/**
 * Asks the agent about one application, or about everything that the token may see. Never rejects: if the call fails, `answers` has the
 * reason. An agent of version 0.4.0 sends no answers.
 */
export async function readSituation(api: Api, application?: string): Promise<Situation> {
  try {
    const { answers, findings } = await api.client(LossService)
      .listFindings({ application }, { timeoutMs: TIMEOUT_MS });
    const all = [answers?.running, answers?.data, answers?.backup];
    return { answers: all.flatMap((answer) => answer?.text ?? []), findings };
  } catch (error) {
    if (ConnectError.from(error).code === Code.Unimplemented) return { answers: [], findings: [] };
    const { message } = apiError(
      "Cannot tell whether data was lost, or how old the last backup is",
      api,
      error,
    );
    return { answers: [message], findings: [] };
  }
}
