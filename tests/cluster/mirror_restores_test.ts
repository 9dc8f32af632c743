import assert from "node:assert/strict";
import { runCli } from "../../cli/testing/run_cli.ts";
import { until } from "../support/until.ts";
import { MirroredShop } from "./mirrored_shop.ts";
import type { TestNode } from "./nodes.ts";

/** Runs a command line that must succeed, and returns its output as JSON. */
async function cli({ running }: TestNode, line: string, stdin = "") {
  const args = [...line.split(" "), "--json", "--api", `127.0.0.1:${running.apiAddress.port}`];
  const { code, out, err } = await runCli(args, { stdin: new Blob([stdin]).stream() });
  assert.equal(code, 0, out + err);
  return JSON.parse(out);
}

Deno.test("a mirrored database is mirrored again after it went back to a backup", async (t) => {
  await using shop = new MirroredShop();
  const { holder } = await shop.start();
  await shop.commit(holder, "1 saved");

  await t.step("it survives the death of its node right after a restore", async () => {
    await cli(holder, "backup shop");
    await shop.commit(holder, "undone");
    await cli(holder, "restore shop");
    assert.equal(shop.inSync(holder).length, 2);
    await shop.commit(holder, "2 after the restore");
    shop.fail(holder);
    const next = await until(
      "it fails over",
      () => shop.nodes.find((node) => node !== holder && shop.runsOn(node)),
    );
    assert.deepEqual(shop.rows(next), ["1 saved", "2 after the restore"]);
  });
});
