import assert from "node:assert/strict";
import { Code, ConnectError, createContextValues } from "@connectrpc/connect";
import { FileService } from "../../../proto/gen/hypercore/v1/files_pb.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import type { NewEntry } from "../../rpc/audit_entry.ts";
import { CLIENT, LOCAL } from "../../rpc/principal.ts";
import type { AccessTable } from "../interceptors.ts";
import { MAX_UNRECORDED_MS, recordClientCalls } from "./record_calls.ts";

Deno.test("a stream that its client keeps from ending has an audit entry", async () => {
  using time = new FakeTime();
  const entries: string[] = [];
  const record = ({ object, result }: NewEntry) => void entries.push(`${object}: ${result}`);
  const rest = Promise.withResolvers<void>();
  async function* upload() {
    yield { request: { case: "start", value: { id: "web", path: "/data" } } };
    await rest.promise;
  }
  const recorded = { fields: ["id", "path"], isSession: true } as const;
  const table: AccessTable = new Map([["FileService/Write", { role: "operate", recorded, fields: [] }]]);
  const call = recordClientCalls(table, { record, refused: record })(async ({ message }) => {
    await Array.fromAsync(message as AsyncIterable<unknown>);
    throw new ConnectError("the end of the archive is damaged", Code.InvalidArgument);
  })({
    service: FileService,
    method: FileService.method.write,
    stream: true,
    message: upload(),
    contextValues: createContextValues().set(CLIENT, { principal: LOCAL, host: "127.0.0.1" }),
  } as never);
  await time.tick(0);
  await time.tick(MAX_UNRECORDED_MS - 1);
  assert.equal(entries.length, 0);
  await time.tick(1);
  assert.deepEqual(entries, ["web /data: started"]);
  rest.resolve();
  await assert.rejects(call);
  assert.deepEqual(entries.slice(1), ["web /data: invalid_argument"]);
});
