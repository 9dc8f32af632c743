import assert from "node:assert/strict";
import { readdirSync } from "node:fs";
import { type ForeignFile, openRoot, PathError } from "./foreign_trees.ts";

Deno.test("no path or name leads out of a foreign tree", async () => {
  await using stack = new AsyncDisposableStack();
  const top = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  for (const name of ["tree", "outside"]) await Deno.mkdir(`${top}/${name}`);
  await Deno.symlink(`${top}/outside`, `${top}/tree/link`);
  using root = openRoot(`${top}/tree`);

  for (const path of ["link", "link/.", "../outside", `${top}/outside`]) {
    assert.throws(() => root.open(path), PathError, path);
    assert.throws(() => root.openInRoot(path), PathError, path);
  }
  assert.throws(() => root.openOrCreate("link/new"), PathError);
  for (const name of ["link/new", "..", ""]) {
    await assert.rejects(root.makeDirectory(name), { code: "invalid" }, name);
  }
  assert.equal((await root.stat("link"))?.isSymlink, true);
  await Deno.writeTextFile(`${top}/marker`, "");
  await root.moveIn(`${top}/marker`, "link");
  assert.deepEqual(readdirSync(`${top}/outside`), []);

  // @ts-expect-error A plain path cannot pass for an opened file.
  const _forged: ForeignFile = { ...root, path: `${top}/tree/link` };
});
