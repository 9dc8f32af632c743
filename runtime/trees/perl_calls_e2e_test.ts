import assert from "node:assert/strict";
import { statSync } from "node:fs";
import { runCommand } from "../lib/command.ts";
import { refreshSize, TOUCH_ACCESS_TIME, touchAndSync } from "./perl_calls.ts";

/** Runs a command with options of strace, which prints the calls to the error output. */
function traced(options: readonly string[], command: readonly string[]) {
  return runCommand({ program: "strace", args: ["-qq", ...options, ...command], timeoutMs: 60_000 });
}

Deno.test("the commands make exactly their system call, and report its failure", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (path) => Deno.remove(path, { recursive: true }));
  const file = `${dir}/-a file`;
  await Deno.writeTextFile(file, "abc");

  const synced = await traced(["--trace=sync,syncfs,fsync"], touchAndSync(dir));
  assert.match(synced.stderr, /^fsync\(\d+\) += 0\n$/);
  const failed = await traced(["--trace=fsync", "--inject=fsync:error=EIO"], touchAndSync(dir));
  assert.notEqual(failed.code, 0);
  assert.ok(failed.stderr.endsWith(`${dir}: Input/output error\n`), failed.stderr);

  await Deno.utime(file, 1, 1);
  const touched = await traced(["--trace=utimensat"], [...TOUCH_ACCESS_TIME, `${dir}/missing`, file]);
  assert.equal(touched.code, 0);
  assert.match(touched.stderr, /\[UTIME_NOW, UTIME_OMIT\], AT_SYMLINK_NOFOLLOW\) += 0\n$/);
  assert.ok(statSync(file).atimeMs > 1_000);

  const sized = await traced(["--trace=statx"], refreshSize(file, 3));
  assert.equal(sized.code, 0);
  assert.match(sized.stderr, /AT_STATX_DONT_SYNC/);
  assert.notEqual((await traced([], refreshSize(`${dir}/missing`, 3))).code, 0);
});
