import assert from "node:assert/strict";
import { Code, ConnectError, createClient, createConnectRouter } from "@connectrpc/connect";
import { createUniversalHandlerClient } from "@connectrpc/connect/protocol";
import { createTransport } from "@connectrpc/connect/protocol-grpc";
import { StatsService } from "../../../proto/gen/hypercore/v1/stats_pb.ts";
import { nodesOf } from "../../../runtime/lib/error_tags.ts";
import { bareReason, cannot, RuntimeError } from "../../../runtime/lib/errors.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { toConnectError } from "../../rpc/errors.ts";
import { invalid } from "../../spec/invalid.ts";
import { errorOfCall, unreachable } from "./errors.ts";

/** Returns the error that a caller gets if another node's handler throws `error`. */
function received(error: RuntimeError): Promise<RuntimeError> {
  return receivedAs(toConnectError(error, silentLog));
}

/** Returns the error that a caller gets if another node ends the call with exactly `sent`. */
function receivedAs(sent: ConnectError): Promise<RuntimeError> {
  const { handlers } = createConnectRouter().service(StatsService, { read: () => Promise.reject(sent) });
  const transport = createTransport({
    httpClient: createUniversalHandlerClient(handlers),
    baseUrl: "http://n2",
    useBinaryFormat: true,
    interceptors: [],
    acceptCompression: [],
    sendCompression: null,
    compressMinBytes: Infinity,
    readMaxBytes: 1e6,
    writeMaxBytes: 1e6,
  });
  return createClient(StatsService, transport).read({}).then(
    () => assert.fail("the call has succeeded"),
    (failure) => errorOfCall(failure, { node: "n2", method: StatsService.method.read }),
  );
}

Deno.test("the parts of an error reach the calling node", async () => {
  const { code, message, action, reason, field, value } = await received(
    invalid("user", "a: b", "it is odd"),
  );
  assert.deepEqual(
    { code, message, action, reason, field, value },
    {
      code: "invalid",
      message: 'Cannot accept user "a: b": it is odd',
      action: 'accept user "a: b"',
      reason: "it is odd",
      field: "user",
      value: "a: b",
    },
  );
});

Deno.test("an error names the called node, and the nodes that this one could not reach", async () => {
  const cause = unreachable("n3&é", "connection refused");
  assert.deepEqual(nodesOf(await received(new RuntimeError("failed", "no backup", { cause }))), [
    "n2",
    "n3&é",
  ]);
});

Deno.test("an error without parts, or too long to send them, keeps its code and its message", async () => {
  const whole = new RuntimeError("unavailable", "Cannot move it: it is busy", { isWhole: true });
  for (const sent of [whole, cannot("move it", "unavailable", "x".repeat(2_000))]) {
    const error = await received(await received(sent));
    assert.deepEqual([error.code, error.action, bareReason(error)], [sent.code, undefined, sent.message]);
  }
});

Deno.test("a reason keeps the action if another action has failed than the caller's own", async () => {
  const error = await received(cannot("pull it", "failed", "it is gone"));
  assert.equal(bareReason(error, "pull it"), "it is gone");
  assert.equal(bareReason(error, "move it"), "Cannot pull it: it is gone");
});

Deno.test("a node that answers with an error does not count as unreachable, however that is worded", async () => {
  const { message } = await received(new RuntimeError("unavailable", "the registry is down"));
  assert.equal(message, 'Cannot read on node "n2": the registry is down');
});

Deno.test("a reason without an action gets that of the call, and only once", async () => {
  const error = await received(await received(new RuntimeError("unavailable", "it is busy")));
  assert.equal(error.message, 'Cannot read on node "n2": it is busy');
});

Deno.test("an error of the connection or of the library is not taken for the agent's", async () => {
  const call = { node: "n2", method: StatsService.method.read };
  const lost = errorOfCall(new ConnectError("HTTP 503", Code.Unavailable), call);
  assert.equal(lost.message, 'Cannot reach node "n2": it is shutting down');
  const late = await receivedAs(new ConnectError("the operation timed out", Code.DeadlineExceeded));
  assert.equal(late.message, 'Cannot read on node "n2": it did not respond in time');
});
