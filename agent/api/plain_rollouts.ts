/**
 * Lets clients call the methods that stream a rollout with plain JSON, and get a single response. Each such
 * request is passed to the ordinary streaming handler, so that roles, scopes and the audit log apply in
 * exactly the same way.
 */

import { create, type DescMethod, fromJsonString, toJsonString } from "@bufbuild/protobuf";
import type { ConnectError } from "@connectrpc/connect";
import {
  createAsyncIterable,
  transformSplitEnvelope,
  type UniversalHandlerFn,
  type UniversalServerRequest,
  type UniversalServerResponse,
} from "@connectrpc/connect/protocol";
import { codeToHttpStatus, endStreamFlag, endStreamFromJson } from "@connectrpc/connect/protocol-connect";
import {
  RolloutEventSchema,
  type RolloutResult,
  RolloutResultSchema,
} from "../../proto/gen/hypercore/v1/app_pb.ts";
import { codeName } from "../rpc/count_calls.ts";
import { WARNING_HEADER } from "../rpc/warning_header.ts";
import { streamingRequest } from "./plain_streams.ts";

/**
 * HTTP status for a rollout that started and then failed. With this status, `curl --fail` fails, and curl's
 * option `--retry` does not repeat the request.
 */
export const ROLLOUT_FAILED = 422;

/** Summary of the events of a rollout stream. */
interface Report {
  result: RolloutResult;
  /** Whether the stream delivered any event, which means that the application may have changed. */
  hasBegun: boolean;
  error?: ConnectError;
}

/** Reports whether a method streams the progress of a change to an application. */
export function isRollout({ methodKind, output }: DescMethod): boolean {
  return methodKind === "server_streaming" && output === RolloutEventSchema;
}

/**
 * Calls the streaming handler of a rollout with a request whose body is parsed JSON. Responds with a
 * `RolloutResult` once the stream has finished.
 */
export async function answerRollout(
  handler: UniversalHandlerFn,
  request: UniversalServerRequest,
): Promise<UniversalServerResponse> {
  const stream = await handler(streamingRequest(request));
  const report = await readStream(stream.body!);
  // If the rollout's response has a warning in an HTTP header, copy it into the body, because curl does not
  // show headers by default.
  const warning = stream.header?.get(WARNING_HEADER);
  if (warning) report.result.outcome?.warnings.push(warning);
  const { status, ...error } = verdictOf(report);
  const body = new TextEncoder().encode(toJsonString(RolloutResultSchema, { ...report.result, ...error }));
  const header = new Headers({ "content-type": "application/json", "content-length": String(body.length) });
  return { status, header, body: createAsyncIterable([body]) };
}

async function readStream(body: AsyncIterable<Uint8Array>): Promise<Report> {
  const report: Report = { result: create(RolloutResultSchema), hasBegun: false };
  for await (const { flags, data } of transformSplitEnvelope(Infinity)(body)) {
    if (flags === endStreamFlag) {
      report.error = endStreamFromJson(data).error;
      continue;
    }
    const { event } = fromJsonString(RolloutEventSchema, new TextDecoder().decode(data));
    report.hasBegun = true;
    if (event.case === "plan") report.result.plan = event.value;
    if (event.case === "outcome") report.result.outcome = event.value;
  }
  return report;
}

function verdictOf({ result, hasBegun, error }: Report): { status: number; code: string; message: string } {
  if (error === undefined) {
    const message = result.outcome?.problem ?? "";
    return message === ""
      ? { status: 200, code: "", message }
      : { status: ROLLOUT_FAILED, code: "aborted", message };
  }
  const status = codeToHttpStatus(error.code);
  const code = codeName(error.code);
  if (!hasBegun) return { status, code, message: error.rawMessage };
  const message = `${error.rawMessage}. The change has begun, and may continue; see AppService/List`;
  // Use a special HTTP status for a rollout that has begun and then failed. The usual statuses would suggest
  // that nothing has changed, or that the client may retry. A retry is unsafe, because a second rollback
  // would undo the first.
  return { status: ROLLOUT_FAILED, code, message };
}
