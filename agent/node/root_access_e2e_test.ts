import assert from "node:assert/strict";
import { readdirSync } from "node:fs";
import { removeAll } from "../../runtime/lib/files.ts";
import { RootAccess } from "./root_access.ts";

Deno.test("no link around a new directory leads its files elsewhere", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), removeAll), root = new RootAccess(dir, "site");
  for (const name of ["open", "other"]) await Deno.mkdir(`${dir}/${name}`);
  await root.allow([`${dir}/open`]);
  const path = `${dir}/open/new`;
  await root.createDirectory(path, async (draft) => {
    await Deno.rename(path, `${path}.moved`);
    await Deno.symlink(`${dir}/other`, path);
    await Deno.writeTextFile(`${draft}/.env`, "");
  });
  await assert.rejects(root.createDirectory(`${path}/inner`, assert.fail), /a workload can change/);
  assert.deepEqual([readdirSync(`${path}.moved`), readdirSync(`${dir}/other`)], [[".env"], []]);
});
