import assert from "node:assert/strict";
import { silentLog } from "../../../runtime/lib/log.ts";
import { DurableState } from "./durable.ts";

Deno.test("tombstones that a power failure has damaged do not prevent a start", async () => {
  const dir = await Deno.makeTempDir({ prefix: "hc-durable-" });
  await using _ = { [Symbol.asyncDispose]: () => Deno.remove(dir, { recursive: true }) };
  const durable = await DurableState.open(dir, silentLog);
  durable.saveTombstones(() => "[]");
  await durable.flush();
  assert.equal(await durable.tombstones(), "[]");
  await Deno.writeTextFile(`${dir}/tombstones.json`, "");
  assert.equal(await durable.tombstones(), undefined);
  assert.equal(await Deno.readTextFile(`${dir}/tombstones.json.damaged`), "");
});
