import assert from "node:assert/strict";
import { createClient, createRouterTransport } from "@connectrpc/connect";
import { StatsService } from "../../../proto/gen/hypercore/v1/stats_pb.ts";
import { nodesOf } from "../../../runtime/lib/error_tags.ts";
import { bareReason, cannot, RuntimeError } from "../../../runtime/lib/errors.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { toConnectError } from "../../rpc/errors.ts";
import { invalid } from "../../spec/invalid.ts";
import { errorOfCall, unreachable } from "./errors.ts";

/** Returns the error that a caller gets if another node's handler throws `error`. */
function received(error: RuntimeError): Promise<RuntimeError> {
  const transport = createRouterTransport((router) =>
    router.service(StatsService, { read: () => Promise.reject(toConnectError(error, silentLog)) })
  );
  return createClient(StatsService, transport).read({}).then(
    () => assert.fail("the call has succeeded"),
    (failure) => errorOfCall(failure, { node: "n2", method: StatsService.method.read }),
  );
}

Deno.test("the parts of an error reach the calling node", async () => {
  const { code, message, action, reason, field, value } = await received(
    invalid("user", "a: b", "it is odd"),
  );
  assert.deepEqual({ code, message, action, reason, field, value }, {
    code: "invalid",
    message: 'Cannot accept user "a: b": it is odd',
    action: 'accept user "a: b"',
    reason: "it is odd",
    field: "user",
    value: "a: b",
  });
});

Deno.test("an error names the called node, and the nodes that this one could not reach", async () => {
  const cause = unreachable("n3&é", "connection refused");
  assert.deepEqual(nodesOf(await received(new RuntimeError("failed", "no backup", { cause }))), [
    "n2",
    "n3&é",
  ]);
});

Deno.test("an error without parts, or too long to send them, keeps its code and its message", async () => {
  const long = { action: "move it", reason: "x".repeat(2_000) };
  for (const text of ["Cannot move it: it is busy", long]) {
    const sent = typeof text === "string"
      ? new RuntimeError("unavailable", text)
      : cannot(text.action, "unavailable", text.reason);
    const error = await received(sent);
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
