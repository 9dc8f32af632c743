import assert from "node:assert/strict";
import { silentLog } from "../../../runtime/lib/log.ts";
import { KnownAddresses } from "./known_addresses.ts";

Deno.test("a node keeps the addresses of members whose records a revoked node signed", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const open = () => KnownAddresses.open(`${dir}/addresses.json`, silentLog);
  const found = new Map(["n1", "n2", "stranger"].map((id) => [id, { host: id, port: 7946 }]));
  const addresses = await open();
  addresses.update(found, { isMember: (id) => id !== "stranger", isDenied: () => false });
  assert.deepEqual([...addresses.all.keys()], ["n1", "n2"]);
  addresses.update(found, { isMember: () => false, isDenied: (id) => id === "n1" });
  await addresses.flush();
  assert.deepEqual([...(await open()).all.keys()], ["n2"]);
});
