import assert from "node:assert/strict";
import { create, fromBinary } from "@bufbuild/protobuf";
import { ExecRequestSchema } from "../../proto/gen/hypercore/v1/workload_pb.ts";
import { concatBytes } from "../../runtime/lib/streams.ts";
import { BULK_BYTES, messageParts } from "./message_parts.ts";

Deno.test("the parts of a message decode to it, and share only its large values", () => {
  for (const size of [0, BULK_BYTES - 1, BULK_BYTES, 1 << 20]) {
    const value = new Uint8Array(size).fill(7);
    const message = create(ExecRequestSchema, { request: { case: "stdin", value } });
    const parts = messageParts(ExecRequestSchema, message);
    assert.equal(message.request.value, value);
    assert.deepEqual(fromBinary(ExecRequestSchema, concatBytes(parts)), message);
    assert.equal(parts.includes(value), size >= BULK_BYTES);
  }
});
