/** The real program, which runs on this machine without a container. */

import assert from "node:assert/strict";
import { statfsSync } from "node:fs";
import { randomBytes } from "../../tests/support/random.ts";
import { until } from "../../tests/support/until.ts";
import { makeFifo } from "../io/fifo.ts";
import { exists } from "../lib/files.ts";
import { RuntimeError } from "../lib/errors.ts";
import { encodeJson, MAX_ENTRIES, MAX_METADATA_BYTES, MAX_WATCHERS } from "./calls.ts";
import { encodeFrame } from "./frames.ts";
import { Helper } from "./helper.ts";
import { deadline, LocalProgram, outcome, readWhole, runScript } from "./testing.ts";

const bytes = (text: string): Uint8Array[] => [new TextEncoder().encode(text)];
const namesIn = (dir: string): string[] => [...Deno.readDirSync(dir)].map(({ name }) => name).sort();
const untilGone = (pid: number) => until(`the exit of ${pid}`, async () => !await exists(`/proc/${pid}`));

Deno.test("the helper", async (t) => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const program = stack.use(new LocalProgram(["IMAGE=a=b", "BOTH=image"]));
  let helper = new Helper(() => Promise.resolve(program.open()));
  const signal = deadline();

  await t.step("passes arguments, variables and the directory as text", async () => {
    const script = 'printf "%s|" "$IMAGE" "$BOTH" "$PWD" "$@"; echo wrong >&2; exit 7';
    const args = ["sh", "-c", script, "sh", "a 'b' $c", "", "ü\n"];
    using process = await helper.start({ args, env: ["BOTH=own"], workingDirectory: dir }, signal);
    const stdout = `a=b|own|${dir}|a 'b' $c||ü\n|`;
    assert.deepEqual(await outcome(process), { stdout, stderr: "wrong\n", exitCode: 7, isTimedOut: false });
  });

  await t.step("gives a command default signals, and an empty input", async () => {
    const { stdout } = await runScript(
      helper,
      "cat; yes | head -n 1; kill -PIPE $$; echo alive",
    );
    assert.equal(stdout, "y\n");
  });

  await t.step("says why a command cannot start, and leaks no descriptors", async () => {
    const count = async () => (await runScript(helper, "sleep 0.05; ls /proc/$PPID/fd | wc -l")).stdout;
    const before = await count();
    const message = /^Cannot run "missing-program": no such file or directory; the pool's image must have/;
    await assert.rejects(helper.start({ args: ["missing-program"], stdin: true }, signal), {
      code: "invalid",
      message,
    });
    await assert.rejects(helper.start({ args: ["/etc/passwd"], terminal: { columns: 1, rows: 1 } }, signal), {
      code: "invalid",
    });
    await assert.rejects(
      runScript(helper, "true", { workingDirectory: "/missing" }),
      /directory "\/missing" does not/,
    );
    await runScript(helper, "true", { terminal: { columns: 1, rows: 1 } });
    assert.equal(await count(), before);
  });

  await t.step("streams input and output", async () => {
    using process = await helper.start({ args: ["cat"], stdin: true }, signal);
    const text = "line\n".repeat(400_000);
    const writing = helper.writeInput(process.pid, { data: bytes(text), closes: true, signal });
    assert.ok((await outcome(process)).stdout === text);
    await writing;
  });

  await t.step("lets a stalled reader delay no other command, and lose nothing", async () => {
    using stalled = await helper.start({ args: ["sh", "-c", "yes | head -c 3000000"] }, signal);
    assert.equal((await runScript(helper, "sleep 0.3; echo other")).stdout, "other\n");
    assert.deepEqual((await helper.list(signal)).map(({ pid }) => pid), [stalled.pid]);
    assert.equal((await outcome(stalled)).stdout.length, 3_000_000);
  });

  await t.step("kills a process group at a timeout, a signal and a cancellation", async () => {
    const late = await runScript(helper, "sleep 1000; true", { timeoutMs: 20 });
    assert.deepEqual([late.exitCode, late.isTimedOut], [137, true]);
    using signaled = await helper.start({ args: ["sleep", "1000"] }, signal);
    await helper.kill(signaled.pid, { signalNumber: 15, signal });
    assert.equal((await outcome(signaled)).exitCode, 143);
    await assert.rejects(helper.kill(signaled.pid, { signalNumber: 15, signal }), { code: "not-found" });
    const canceled = await helper.start({ args: ["sleep", "1000"] }, signal);
    canceled[Symbol.dispose]();
    await untilGone(canceled.pid);
  });

  await t.step("ends a command whose child keeps the output open, and lets that child write", async () => {
    const script =
      `(until [ -e ${dir}/go ]; do sleep 0.05; done; echo late && mv ${dir}/go ${dir}/done) & echo early`;
    assert.equal((await runScript(helper, script)).stdout, "early\n");
    await Deno.writeTextFile(`${dir}/go`, "");
    await until("the child's write", () => exists(`${dir}/done`));
    await Deno.remove(`${dir}/done`);
  });

  await t.step("runs a terminal that can be resized and interrupted", async () => {
    const script =
      `stty -echo; touch ${dir}/ready; read line; stty size; echo $TERM $line; rm ${dir}/ready; exec sleep 1000`;
    using process = await helper.start(
      { args: ["sh", "-c", script], terminal: { columns: 80, rows: 24 } },
      signal,
    );
    await until("the script's start", () => exists(`${dir}/ready`));
    await helper.resize(process.pid, { window: { columns: 100, rows: 30 }, signal });
    await helper.writeInput(process.pid, { data: bytes("typed\r"), signal });
    await until("sleep", async () => await Deno.readTextFile(`/proc/${process.pid}/comm`) === "sleep\n");
    await helper.writeInput(process.pid, { data: bytes("\x03"), signal });
    const { stdout, exitCode } = await outcome(process);
    assert.deepEqual([stdout, exitCode], ["30 100\r\nxterm typed\r\n", 130]);
  });

  await t.step("writes and reads files, through links, and keeps their mode", async () => {
    const path = `${dir}/a 'file'`;
    await helper.writeFile(path, { data: [], signal });
    assert.equal((await readWhole(helper, path)).length, 0);
    await Deno.chmod(path, 0o750);
    await Deno.symlink(path, `${dir}/link`);
    const data = randomBytes(5_000_000);
    await helper.writeFile(`${dir}/link`, { data: [data.subarray(0, 7), data.subarray(7)], signal });
    assert.ok((await readWhole(helper, path)).equals(data));
    assert.equal((await Deno.stat(path)).mode, 0o100750);
    await Deno.symlink("later", `${dir}/dangling`);
    await helper.writeFile(`${dir}/dangling`, { data: [Uint8Array.of(97)], signal });
    assert.equal(await Deno.readTextFile(`${dir}/later`), "a");
    for (const name of namesIn(dir)) await Deno.remove(`${dir}/${name}`);
  });

  await t.step("rejects what is not a regular file, without blocking", async () => {
    makeFifo(`${dir}/fifo`);
    for (const path of [`${dir}/fifo`, dir]) {
      const error = { code: "invalid", message: /not a regular file/ };
      await assert.rejects(helper.readFile(path, { signal }), error);
      await assert.rejects(helper.writeFile(path, { data: [new Uint8Array(4 << 20)], signal }), error);
    }
    await assert.rejects(helper.readFile(`${dir}/no`, { signal }), { code: "not-found" });
    await assert.rejects(helper.writeFile(`${dir}/no/file`, { data: [], signal }), { code: "not-found" });
    await Deno.remove(`${dir}/fifo`);
  });

  await t.step("keeps the old file, and nothing else, after a broken upload", async () => {
    await Deno.writeTextFile(`${dir}/file`, "old");
    async function* data() {
      yield new Uint8Array(3 << 20);
      throw new RuntimeError("invalid", "the upload is cut off");
    }
    await assert.rejects(helper.writeFile(`${dir}/file`, { data: data(), signal }), {
      code: "invalid",
      message: /cut off/,
    });
    await helper.list(signal);
    assert.deepEqual([namesIn(dir), await Deno.readTextFile(`${dir}/file`)], [["file"], "old"]);
  });

  const tree = `${dir}/tree`;
  const mine = { user: "", signal };

  await t.step("creates, describes, lists, moves and removes entries", async () => {
    const upload = { ...mine, data: bytes("four"), makesParents: true };
    const metadata = { author: "me", empty: "" };
    assert.equal(await helper.writeFile(`${tree}/b/../b/file`, { ...upload, metadata }), `${tree}/b/file`);
    await Deno.symlink("b", `${tree}/link`);
    await Deno.symlink("none", `${tree}/a`);
    const list = async (depth: number) =>
      (await Array.fromAsync(helper.listDirectory(tree, { ...mine, depth }))).flat();
    assert.equal((await list(1)).length, 3);
    const [dangling, directory, file, link, ...rest] = await list(9);
    assert.deepEqual([dangling.target, directory.mode, rest], [{ path: "none", mode: 0 }, 0o40755, []]);
    assert.deepEqual([file.path, file.sizeBytes, file.metadata], [`${tree}/b/file`, 4, metadata]);
    assert.deepEqual(link.target, { path: `${tree}/b`, mode: 0o40755 });
    const moved = await helper.move(file.path, { ...mine, destination: `${tree}/c/d/file` });
    assert.deepEqual(moved, { ...file, path: `${tree}/c/d/file` });
    await assert.rejects(helper.move(file.path, { ...mine, destination: `${tree}/e/f` }), {
      code: "not-found",
    });
    await assert.rejects(helper.makeDirectory(`${tree}/c`, mine), { code: "already-exists" });
    await assert.rejects(helper.makeDirectory(moved.path, mine), { code: "invalid" });
    const large = { key: "x".repeat(MAX_METADATA_BYTES) };
    await assert.rejects(
      helper.writeFile(moved.path, { ...upload, metadata: large }),
      /its metadata may have/,
    );
    await helper.writeFile(moved.path, upload);
    assert.deepEqual((await helper.stat(moved.path, mine)).metadata, {});
    for (const name of ["link", "a", "c", "none"]) await helper.remove(`${tree}/${name}`, mine);
    assert.deepEqual(namesIn(tree), ["b"]);
  });

  await t.step("measures the disk", async () => {
    const { usedBytes, totalBytes } = await helper.diskSpace(signal);
    const { blocks, bsize } = statfsSync("/");
    assert(totalBytes === blocks * bsize && usedBytes > 0 && usedBytes <= totalBytes);
  });

  await t.step("sends a long listing in parts", async () => {
    await runScript(helper, "seq 1000 1999 | xargs touch", { workingDirectory: `${tree}/b` });
    const batches = await Array.fromAsync(helper.listDirectory(`${tree}/b`, { ...mine, depth: 1 }));
    assert(batches.length > 1);
    assert.deepEqual(batches.flat().map(({ path }) => path.slice(-4)), namesIn(`${tree}/b`));
    await helper.remove(`${tree}/b`, mine);
  });

  await t.step("reports changes to a poll, also below new and moved directories", async () => {
    const id = await helper.addWatcher(tree, { ...mine, isRecursive: true });
    const poll = async () =>
      (await Array.fromAsync(helper.pollWatcher(id, signal))).flat().map(({ type, name }) =>
        `${type} ${name}`
      );
    const write = (name: string) => helper.writeFile(`${tree}/${name}`, { ...mine, data: bytes("a") });
    await helper.makeDirectory(`${tree}/a/b`, mine);
    assert.deepEqual(await poll(), ["create a", "create a/b"]);
    await write("a/b/f");
    await write("a/b/f");
    assert.deepEqual(
      await poll(),
      ["create", "chmod", "write", "chmod", "write"].map((type) => `${type} a/b/f`),
    );
    await Deno.rename(`${tree}/a/b`, `${tree}/c`);
    assert.deepEqual(await poll(), ["rename a/b", "create c", "create c/f"]);
    await Deno.remove(`${tree}/c`, { recursive: true });
    assert.deepEqual(await poll(), ["remove c/f", "remove c"]);
    // The kernel merges only equal events that follow each other.
    for (let count = 0; count <= MAX_ENTRIES; count++) Deno.chmodSync(count % 2 ? tree : `${tree}/a`, 0o755);
    await assert.rejects(poll(), /changes were lost/);
    await helper.removeWatcher(id, signal);
    await assert.rejects(poll(), { code: "not-found" });
  });

  await t.step("streams changes, and has a limited number of watchers", async () => {
    const changes = helper.watch(tree, { ...mine, hasEntries: true });
    assert.deepEqual((await changes.next()).value, []);
    await Deno.mkdir(`${tree}/new`);
    const entry = await helper.stat(`${tree}/new`, mine);
    assert.deepEqual((await changes.next()).value, [{ name: "new", type: "create", entry }]);
    const ids = await Promise.all(
      Array.from({ length: MAX_WATCHERS - 1 }, () => helper.addWatcher(tree, mine)),
    );
    await assert.rejects(helper.addWatcher(tree, mine), { code: "exhausted" });
    await changes.return(undefined);
    for (const id of [...ids, await helper.addWatcher(tree, mine)]) await helper.removeWatcher(id, signal);
  });

  await t.step("keeps background processes for the next agent, even after a torn frame", async () => {
    const { pid } = await helper.start({ args: ["cat"], stdin: true, isBackground: true }, signal);
    const noisy = await helper.start({ args: ["yes"] }, signal);
    const opening = encodeJson({ method: "writeInput", pid });
    await program.write(encodeFrame({ kind: "open", callId: 1_000, payload: opening }));
    await program.write(
      encodeFrame({ kind: "data", callId: 1_000, payload: bytes("torn")[0] }).subarray(0, 11),
    );

    helper = new Helper(() => Promise.resolve(program.open()));
    using process = await helper.connect(pid, signal);
    await untilGone(noisy.pid);
    await until("the end of yes", async () => (await helper.list(signal)).length === 1);
    assert.deepEqual(await helper.list(signal), [{ pid, args: ["cat"] }]);
    await helper.writeInput(pid, { data: bytes("whole"), closes: true, signal });
    assert.equal((await outcome(process)).stdout, "whole");
  });
});
