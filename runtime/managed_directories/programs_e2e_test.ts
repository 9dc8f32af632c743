import assert from "node:assert/strict";
import { openWithoutLinks } from "../trees/foreign_trees.ts";
import { MAX_COMMAND_OUTPUT_BYTES } from "../lib/command.ts";
import { heldDirectories, programsIn } from "./programs.ts";
import { OpenShell } from "./testing.ts";

Deno.test("the open files of another program hide no shell and no writer", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(
    await Deno.realPath(await Deno.makeTempDir()),
    (dir) => Deno.remove(dir, { recursive: true }),
  );
  const longPath = `${dir}/other${`/${"a".repeat(200)}`.repeat(19)}`;
  for (const path of [longPath, `${dir}/project/data`]) await Deno.mkdir(path, { recursive: true });
  for (let bytes = 0; bytes <= MAX_COMMAND_OUTPUT_BYTES; bytes += longPath.length) {
    stack.use(Deno.openSync(`${longPath}/marker`, { write: true, create: true }));
  }
  const shell = stack.use(new OpenShell());
  const pid = await shell.run(`cd ${dir}/project/data; exec 7>marker; echo $$`);
  using project = openWithoutLinks(`${dir}/project`);
  assert((await heldDirectories(project)).has(BigInt(Deno.statSync(`${dir}/project/data`).ino!)));
  assert.match((await programsIn(`${dir}/project`, { isWriting: true })).join(), new RegExp(`pid ${pid}\\)`));
});
