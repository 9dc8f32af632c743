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

Deno.test("a drain survives a restart and a cordon, and ends with its completion or an uncordon", async () => {
  const dir = await Deno.makeTempDir({ prefix: "hc-durable-" });
  await using _ = { [Symbol.asyncDispose]: () => Deno.remove(dir, { recursive: true }) };
  const stored = async () => {
    const { isCordoned, drain } = await DurableState.open(dir, silentLog);
    return [isCordoned, drain];
  };
  const durable = await DurableState.open(dir, silentLog);
  const [first, second] = [{ minUptimeMs: 1, by: "root" }, { minUptimeMs: 2, by: "root" }];
  await Promise.all([
    durable.cordon(first),
    durable.cordon(),
    durable.cordon(second),
    durable.finishDrain(first),
  ]);
  assert.deepEqual(await stored(), [true, second]);
  await durable.finishDrain(second);
  assert.deepEqual(await stored(), [true, undefined]);
  await Promise.all([durable.cordon(first), durable.uncordon(), durable.finishDrain(first)]);
  assert.deepEqual(await stored(), [false, undefined]);
});
