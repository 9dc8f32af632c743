import assert from "node:assert/strict";
import { fake } from "../../tests/support/fake.ts";
import { cannot, RuntimeError } from "../lib/errors.ts";
import { concatBytes } from "../lib/streams.ts";
import { silentLog } from "../lib/log.ts";
import { mergeEnv } from "../oci/spec.ts";
import { ExecStartError, execStartError, isCommandError } from "./exec_error.ts";
import { FifoReader, FifoWriter, makeFifo, MAX_PENDING_WRITE_BYTES, openFifo } from "./fifo.ts";
import { LogFile } from "./log_file.ts";
import { OUTPUT_HIGH_WATER_BYTES, OutputQueue } from "./piped_process.ts";
import { execProcessSpec, MAX_EXEC_BYTES } from "./process_spec.ts";
import { LogRotator } from "./rotator.ts";

/** A FIFO in a separate directory. */
class TestFifo implements AsyncDisposable {
  private constructor(readonly directory: string, readonly path: string) {}

  static async create(): Promise<TestFifo> {
    const directory = await Deno.makeTempDir({ prefix: "hypercore-fifo-" });
    const fifo = new TestFifo(directory, `${directory}/fifo`);
    makeFifo(fifo.path);
    return fifo;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Deno.remove(this.directory, { recursive: true });
  }
}

/**
 * Returns the number of this process's open descriptors of a file. Descriptors of other files may change
 * concurrently.
 */
function descriptorsOf(path: string): number {
  return [...Deno.readDirSync("/proc/self/fd")].filter(({ name }) => {
    try {
      return Deno.readLinkSync(`/proc/self/fd/${name}`) === path;
    } catch (error) {
      if (error instanceof Deno.errors.NotFound) return false;
      throw error;
    }
  }).length;
}

function isError(code: string, message?: RegExp): (error: unknown) => boolean {
  return (error) => {
    assert(error instanceof RuntimeError, String(error));
    assert.equal(error.code, code, error.message);
    if (message) assert.match(error.message, message);
    return true;
  };
}

Deno.test("a FIFO transfers data with backpressure and ends with its writer", async () => {
  await using fifo = await TestFifo.create();
  const reader = new FifoReader(fifo.path);
  using writer = new FifoWriter(fifo.path, { reader: "present" });
  const data = crypto.getRandomValues(new Uint8Array(65536));
  const writes = Array.from({ length: 40 }, () => writer.write(data));
  let written = 0;
  for (const write of writes) void write.then(() => written++);
  const chunks = reader.chunks();
  const first = await chunks.next();
  assert(written < 40, "not all of it fits");
  const end = writer.end();
  const received = [first.value!, ...await Array.fromAsync(chunks)];
  await end;
  await Promise.all(writes);
  assert.deepEqual(concatBytes(received), concatBytes(writes.map(() => data)));
  await writer.write(data); // is dropped
  assert.equal(descriptorsOf(fifo.path), 0);
});

Deno.test("a FIFO without a reader is an error or waited for", async () => {
  await using fifo = await TestFifo.create();
  assert.throws(() => new FifoWriter(fifo.path, { reader: "present" }), isError("precondition"));
  using writer = new FifoWriter(fifo.path, { reader: "absent" });
  await writer.write(new Uint8Array(10));
  const stuck = writer.write(new Uint8Array(MAX_PENDING_WRITE_BYTES));
  await assert.rejects(writer.write(new Uint8Array(1)), isError("exhausted"));
  writer[Symbol.dispose]();
  await stuck;
});

Deno.test("an unused FIFO reader releases its descriptor", async () => {
  await using fifo = await TestFifo.create();
  const reader = new FifoReader(fifo.path);
  assert.equal(descriptorsOf(fifo.path), 1);
  reader[Symbol.dispose]();
  reader[Symbol.dispose]();
  assert.equal(descriptorsOf(fifo.path), 0);
  assert((await reader.chunks().next()).done);
});

Deno.test("FIFO errors contain the path", async () => {
  await using fifo = await TestFifo.create();
  assert.throws(() => makeFifo(fifo.path), isError("failed", /Cannot make FIFO ".*\/fifo"/));
  assert.throws(() => openFifo("/absent", "read"), isError("failed", /"\/absent"/));
  assert.throws(() => makeFifo("/tmp/a\0b"), isError("invalid"));
});

Deno.test("a full output queue blocks its producer until it is read or unbounded", async () => {
  const queue = new OutputQueue();
  const data = new Uint8Array(OUTPUT_HIGH_WATER_BYTES);
  await queue.push({ stream: "stdout", data });
  let room = false;
  const pushed = queue.push({ stream: "stderr", data }).then(() => room = true);
  const chunks = queue[Symbol.asyncIterator]();
  await Promise.resolve();
  assert(!room);
  assert.equal((await chunks.next()).value!.stream, "stdout");
  await pushed;
  const waiting = queue.push({ stream: "stdout", data });
  queue.lift();
  await waiting;
  queue.close();
  await queue.push({ stream: "stdout", data });
  assert.equal((await chunks.next()).value!.stream, "stderr");
  assert.equal((await chunks.next()).value!.stream, "stdout");
  assert((await chunks.next()).done);
});

Deno.test("a discarded output queue unblocks its producer, a failed one its consumer", async () => {
  const discarded = new OutputQueue();
  const pushed = discarded.push({ stream: "stdout", data: new Uint8Array(OUTPUT_HIGH_WATER_BYTES + 1) });
  discarded.discard();
  await pushed;
  assert.equal(discarded.size, 0);
  const broken = new OutputQueue();
  const next = broken[Symbol.asyncIterator]().next();
  broken.close(new Error("broke"));
  await assert.rejects(next, /broke/);
});

Deno.test("an exec inherits the container's spec except for its options", () => {
  const base = {
    args: ["init"],
    env: ["PATH=/bin", "A=1"],
    cwd: "/app",
    user: { uid: 5, gid: 5 },
    noNewPrivileges: true,
  };
  assert.deepEqual(execProcessSpec(base, { args: ["ls"] }), { ...base, terminal: false, args: ["ls"] });
  const spec = execProcessSpec(
    base,
    {
      args: ["ls"],
      tty: true,
      window: { columns: 80, rows: 24 },
      env: ["A=2", "B="],
      workingDirectory: "/tmp",
    },
    { uid: 1, gid: 2, groups: [3] },
  );
  assert.deepEqual(spec, {
    args: ["ls"],
    env: ["TERM=xterm", "PATH=/bin", "A=2", "B="],
    cwd: "/tmp",
    user: { uid: 1, gid: 2, additionalGids: [3] },
    noNewPrivileges: true,
    terminal: true,
    consoleSize: { width: 80, height: 24 },
  });
  assert.deepEqual(mergeEnv(["A=1", "A=2"], ["B=1"]), ["A=2", "B=1"]);
  assert.throws(() => execProcessSpec(base, { args: ["a"], workingDirectory: "tmp" }), isError("invalid"));
  assert.throws(() => execProcessSpec(base, { args: ["x".repeat(MAX_EXEC_BYTES)] }), isError("invalid"));
  assert.throws(() => execProcessSpec(base, { args: ["é".repeat(MAX_EXEC_BYTES / 2)] }), isError("invalid"));
});

Deno.test("runc's errors for commands that cannot start map to exit codes", () => {
  const said = (text: string) =>
    cannot(`start task "c"`, "failed", `OCI runtime exec failed: unable to start container process: ${text}`);
  const table: [string, number][] = [
    ['exec: "nope": executable file not found in $PATH: unknown', 127],
    ['exec: "/nope": stat /nope: no such file or directory: unknown', 127],
    ['exec: "/bin/mkdir": stat /bin/mkdir: no such file or directory: unknown', 127],
    ['exec: "cwd": executable file not found in $PATH: permission denied: unknown', 127],
    ['exec: "/etc": permission denied: unknown', 126],
    ['exec: "/etc": is a directory: unknown', 126],
    ["exec /bin/other: exec format error: unknown", 126],
    ['chdir to cwd ("/nope") set in config.json failed: no such file or directory: unknown', 126],
  ];
  for (const [text, exitCode] of table) {
    const error = execStartError(said(text), "cmd", "c");
    assert(error instanceof ExecStartError, text);
    assert.equal(error.exitCode, exitCode, text);
    assert.match(error.message, /^Cannot exec "cmd" in "c": /);
  }
  const other = said("something else");
  assert.equal(execStartError(other, "cmd", "c"), other);
});

Deno.test("the errors of crun 1.8 and 1.21 about a command have the same exit codes", () => {
  const table: [string, number][] = [
    ["executable file `/none` not found in $PATH: No such file or directory", 127],
    ["executable file `/none` not found: No such file or directory", 127],
    ["open executable: Permission denied", 126],
    ["the path `/file` exists but it is not executable: Operation not permitted", 126],
    ["open executable: Operation not permitted", 126],
    ["the path `/directory` is not a regular file: Operation not permitted", 126],
  ];
  for (const [text, exitCode] of table) {
    const said = new RuntimeError("failed", text), error = execStartError(said, "cmd", "c");
    assert(isCommandError(said) && error instanceof ExecStartError, text);
    assert.equal(error.exitCode, exitCode, text);
  }
});

Deno.test("a log that cannot be trimmed is reported once and does not block others", async () => {
  const directory = await Deno.makeTempDir({ prefix: "hypercore-rotator-" });
  try {
    const limits = { maxBytes: 1000, maxFiles: 1 };
    const storage = {
      readBase: () => Promise.resolve(0),
      writeBase: () => Promise.resolve(),
      punch: () => Promise.reject(new RuntimeError("exhausted", "Cannot trim")),
    };
    const bad = new LogFile(`${directory}/bad.log`, { limits, storage });
    const good = new LogFile(`${directory}/good.log`, { limits });
    const gone = new LogFile(`${directory}/gone.log`, { limits });
    for (const file of [bad, good]) {
      await file.open();
      await Deno.writeTextFile(file.path, "line\n".repeat(1000));
    }
    const errors: unknown[] = [];
    const log = { debug() {}, info() {}, warn() {}, error: (...args: unknown[]) => void errors.push(args) };
    const rotator = new LogRotator({ files: () => [gone, bad, good], log });
    await rotator.rotate();
    await rotator.rotate();
    assert.deepEqual(rotator.stats, { trims: 1, trimmedBytes: 4000, failures: 2 });
    assert.equal(errors.length, 1);
    const stop = new AbortController();
    const running = rotator.run(stop.signal);
    stop.abort();
    await running;
  } finally {
    await Deno.remove(directory, { recursive: true });
  }
});

Deno.test("a log that was just trimmed is checked again before the usual interval ends", async () => {
  const stop = new AbortController();
  let trims = 0;
  const trim = () => {
    if (++trims === 2) stop.abort();
    return Promise.resolve(1);
  };
  const files = () => [fake<LogFile>({ path: "flood", removed: false, trim })];
  await new LogRotator({ files, log: silentLog, intervalMs: 3_600_000 }).run(stop.signal);
  assert.equal(trims, 2);
});
