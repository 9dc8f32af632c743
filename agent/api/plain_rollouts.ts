/**
 * Answers calls in plain JSON to the methods that stream a rollout. Each becomes a call of the stream's own handler, so that roles,
 * scopes and the audit log cannot differ between the two.
 */

import { create, type DescMethod, fromJsonString, toJsonString } from "@bufbuild/protobuf";
import type { ConnectError } from "@connectrpc/connect";
import {
  createAsyncIterable,
  encodeEnvelope,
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

/** HTTP status of a change that has begun, and failed. `curl --fail` fails on it, and `curl --retry` does not repeat it. */
export const ROLLOUT_FAILED = 422;

/** What a stream has said. */
interface Report {
  result: RolloutResult;
  /** Whether it had any event, so that something may have changed. */
  hasBegun: boolean;
  error?: ConnectError;
}

/** Reports whether a method streams the progress of a change to an application. */
export function isRollout({ methodKind, output }: DescMethod): boolean {
  return methodKind === "server_streaming" && output === RolloutEventSchema;
}

/** Calls the handler of a rollout with a request whose body is parsed JSON. Answers with a `RolloutResult` once the stream has ended. */
export async function answerRollout(
  handler: UniversalHandlerFn,
  request: UniversalServerRequest,
): Promise<UniversalServerResponse> {
  const stream = await handler(streamingRequest(request));
  const report = await readStream(stream.body!);
  // curl shows no headers.
  const warning = stream.header?.get(WARNING_HEADER);
  if (warning) report.result.outcome?.warnings.push(warning);
  const { status, ...error } = verdictOf(report);
  const body = new TextEncoder().encode(toJsonString(RolloutResultSchema, { ...report.result, ...error }));
  const header = new Headers({ "content-type": "application/json", "content-length": String(body.length) });
  return { status, header, body: createAsyncIterable([body]) };
}

function streamingRequest(request: UniversalServerRequest): UniversalServerRequest {
  const header = new Headers(request.header);
  header.set("content-type", "application/connect+json");
  header.delete("connect-accept-encoding");
  const message = new TextEncoder().encode(JSON.stringify(request.body));
  return { ...request, header, body: createAsyncIterable([encodeEnvelope(0, message)]) };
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
  // Neither a status that says that nothing has changed, nor one that clients retry: a second rollback would undo the first.
  return { status: ROLLOUT_FAILED, code, message };
}
