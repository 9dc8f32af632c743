import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { type Member, MemberSchema } from "../../../../proto/gen/hypercore/v1/cluster_pb.ts";
import { strayEntries } from "./stray_entries.ts";

Deno.test("a migration back to Docker asks about each entry that another node can take", () => {
  const entry = [{ subject: "10.0.0.100" }, { subject: "command" }], own = { node: "n1", nodeId: "1" };
  const member = (id: string, status: Member["status"] = "alive") =>
    create(MemberSchema, { id, status, entry });
  assert.deepEqual(strayEntries([member("1"), member("2", "left")], own), []);
  const [address, command, ...rest] = strayEntries([member("1"), member("2"), member("3")], own);
  assert.match(address, /^! .*floating address 10.0.0.100 .* address of n1$/);
  assert.match(command, /^! .*--entry-command/);
  assert.deepEqual(rest, []);
});
