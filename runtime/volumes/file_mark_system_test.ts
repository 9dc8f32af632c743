import assert from "node:assert/strict";
import { makeStateDir } from "../../tests/support/state_dir.ts";
import { sleep } from "../lib/async.ts";
import { runCommand } from "../lib/command.ts";
import { FileMark } from "./file_mark.ts";

/** Sets a mark on a new tree, runs a shell script in it, and returns whether the mark finds it unchanged. */
async function isUnchangedBy(script: string, options: { timeoutMs?: number } = {}): Promise<boolean> {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await makeStateDir("hc-mark-"), (path) => Deno.remove(path, { recursive: true }));
  const run = async (text: string) => {
    const { code, stderr } = await runCommand({
      program: "sh",
      args: ["-ec", text],
      cwd: dir,
      timeoutMs: 30_000,
    });
    assert.equal(code, 0, stderr);
  };
  await run("mkdir -p data/a/b empty; echo 1 >data/a/b/file; echo 1 >beside; ln -s ../beside data/link");
  await run("touch -d @1000.5 data");
  await sleep(50); // the mark distrusts the files of the last tick
  const mark = await FileMark.set([`${dir}/data`]);
  await run(script);
  return await mark!.isUnchanged(options);
}

Deno.test("reading a marked tree, or writing beside it, is no change", async () => {
  assert(await isUnchangedBy("cat data/a/b/file; ls -R data; : >>data/a/b/file; echo 2 >data/link"));
});

Deno.test("giving the top directory the owner and mode that it has is no change", async () => {
  assert(await isUnchangedBy("chown --reference=data data; chmod --reference=data data"));
});

Deno.test("a mark notices every kind of change, at any depth", async () => {
  const scripts = [
    "echo 2 >data/a/b/file",
    "echo 2 >data/a/b/file; touch -d 2001-01-01 data/a/b/file",
    "rm data/a/b/file",
    "mv data/a/b data/a/c",
    "chmod 600 data/a/b/file",
    "touch data/a/new; rm data/a/new",
    "chmod 711 data",
    "touch data/new; rm data/new",
    "rm data/link; touch -d @1000.5 data",
    "mv data/a data/c; touch -d @1000.5 data",
    "mv beside data/link; touch -d @1000.5 data",
    "rm -r data",
    "mv data away; ln -s empty data",
  ];
  for (const script of scripts) assert.equal(await isUnchangedBy(script), false, script);
});

Deno.test("a search that takes too long counts as a change", async () => {
  assert.equal(await isUnchangedBy("true", { timeoutMs: 0 }), false);
});

Deno.test("a missing path, or one on an unreliable file system, gets no mark", async () => {
  for (const path of ["/nonexistent", "/dev/shm", "/"]) {
    assert.equal(await FileMark.set([path]), undefined, path);
  }
});
