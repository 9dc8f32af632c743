import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { createContextValues, type HandlerContext } from "@connectrpc/connect";
import { TerminalInputSchema } from "../../proto/gen/hypercore/v1/terminal_pb.ts";
import { ExecStartSchema } from "../../proto/gen/hypercore/v1/workload_pb.ts";
import { CLIENT } from "../rpc/principal.ts";
import { terminalService } from "./terminal_service.ts";

Deno.test("a terminal takes input only from its token, as fast as it is read, and until it ends", async () => {
  const left = new AbortController();
  const as = (name: string) => {
    const values = createContextValues().set(CLIENT, { principal: { name, role: "admin" }, host: "" });
    return { values, signal: left.signal } as HandlerContext;
  };
  const seen: unknown[] = [];
  const service = terminalService(async function* (requests) {
    for await (const { request } of requests) {
      seen.push(request.case);
      yield {};
    }
  });
  const output = service.open(create(ExecStartSchema), as("owner"))[Symbol.asyncIterator]();
  const { terminal } = (await output.next()).value;
  const input = create(TerminalInputSchema, { terminal, message: { request: { case: "signal", value: 2 } } });
  const send = async (name: string) => await service.send(input, as(name));

  await assert.rejects(send("other"), /has ended/);
  await Promise.all([send("owner"), output.next()]);
  assert.deepEqual(seen, ["start", "signal"]);

  const unread = send("owner");
  await assert.rejects(send("owner"), /not read yet/);
  left.abort();
  await assert.rejects(unread, /has ended/);
  await assert.rejects(send("owner"), /has ended/);
});
