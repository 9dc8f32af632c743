import assert from "node:assert/strict";
import { setImmediate } from "node:timers/promises";
import { DEADLINE_MS } from "../../tests/support/until.ts";
import type { ContainerdClient } from "../containerd/client.ts";
import { ContainerIo } from "./mod.ts";
import { ENDED_LOG_MS, type EndedLogLimits, EndedLogs } from "./ended_logs.ts";
import { readLog } from "./log_reader.ts";
import { text } from "./testing.ts";

class Bench implements AsyncDisposable {
  private constructor(readonly dir: string, readonly logs: EndedLogs) {}

  static async create(limits: Partial<EndedLogLimits> = {}): Promise<Bench> {
    const dir = await Deno.makeTempDir();
    const logs = new EndedLogs(`${dir}/ended`, { logLimits: { maxBytes: 1 << 20, maxFiles: 1 }, limits });
    await logs.start();
    return new Bench(dir, logs);
  }

  async end(id: string, text: string, name?: string): Promise<void> {
    await Deno.writeTextFile(`${this.dir}/${id}.log`, text);
    await this.logs.keep(id, `${this.dir}/${id}.log`, { name });
  }

  async text(id: string): Promise<string | undefined> {
    const file = await this.logs.find(id);
    if (file === undefined) return undefined;
    const chunks = await Array.fromAsync(readLog(file));
    return chunks.map((chunk) => new TextDecoder().decode(chunk)).join("");
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Deno.remove(this.dir, { recursive: true });
  }
}

Deno.test("the latest log of a removed container stays readable", async () => {
  await using bench = await Bench.create();
  await bench.end("a", "one\n");
  assert.equal(await bench.text("a"), "one\n");
  await bench.end("a", "two\n");
  assert.equal(await bench.text("a"), "two\n");
  assert.equal(await bench.text("b"), undefined);
});

Deno.test("an empty log can be read, a missing one cannot", async () => {
  await using bench = await Bench.create();
  await bench.end("a", "");
  await bench.logs.keep("b", `${bench.dir}/b.log`);
  assert.equal(await bench.text("a"), "");
  assert.equal(await bench.text("b"), undefined);
});

Deno.test("a log is kept although its name cannot be stored", async () => {
  await using bench = await Bench.create();
  await Deno.mkdir(`${bench.dir}/ended/web.name`);
  await bench.end("a", "one\n", "web");
  assert.equal(await bench.text("a"), "one\n");
});

Deno.test("a name leads to the log that was kept under it last, as long as that exists", async () => {
  await using bench = await Bench.create();
  for (const id of ["a", "b"]) await bench.end(id, "one\n", "web");
  await bench.end("c", "two\n", "db");
  const found = async (...words: string[]) => {
    return await Promise.all(words.map(async (word) => (await bench.logs.search(word))?.id));
  };
  assert.deepEqual(await found("a", "web", "db", "other"), ["a", "b", "c", undefined]);
  await Deno.remove(`${bench.dir}/ended/b.log`);
  await bench.logs.sweep(Date.now());
  assert.deepEqual(await found("web", "db"), [undefined, "c"]);
  assert.deepEqual([...Deno.readDirSync(`${bench.dir}/ended`)].map(({ name }) => name).sort(), [
    "a.log",
    "c.log",
    "db.name",
  ]);
});

Deno.test("logs of removed containers are deleted after a day", async () => {
  await using bench = await Bench.create();
  await bench.end("a", "one\n");
  assert.equal(await bench.logs.sweep(Date.now()), 0);
  assert.equal(await bench.logs.sweep(Date.now() + ENDED_LOG_MS + 1_000), 1);
  assert.deepEqual([...Deno.readDirSync(`${bench.dir}/ended`)], []);
});

Deno.test("rule 8: kept logs are limited in number and size; the oldest are deleted", async () => {
  await using few = await Bench.create({ maxLogs: 2 });
  await using small = await Bench.create({ maxBytes: 200_000 });
  for (const [i, id] of ["a", "b", "c"].entries()) {
    for (const [bench, text] of [[few, "x\n"], [small, "x".repeat(90_000)]] as const) {
      await bench.end(id, text);
      const at = new Date(Date.now() - 60_000 + i * 1_000);
      await Deno.utime(`${bench.dir}/ended/${id}.log`, at, at);
    }
  }
  for (const bench of [few, small]) {
    assert.equal(await bench.logs.sweep(Date.now()), 1);
    assert.equal(await bench.text("a"), undefined);
    assert(await bench.text("b"));
  }
});

Deno.test("a log above the size limit for all kept logs is deleted without the others", async () => {
  await using bench = await Bench.create({ maxBytes: 200_000 });
  await bench.end("small", "one\n");
  await Deno.utime(`${bench.dir}/ended/small.log`, new Date(), new Date(Date.now() - 60_000));
  await bench.end("large", "x".repeat(300_000));
  assert.equal(await bench.logs.sweep(Date.now()), 1);
  assert.equal(await bench.text("large"), undefined);
  assert.equal(await bench.text("small"), "one\n");
});

Deno.test("an empty log does not replace the kept log of the same container", async () => {
  await using bench = await Bench.create();
  await bench.end("a", "one\n");
  await bench.end("a", "");
  assert.equal(await bench.text("a"), "one\n");
});

Deno.test("a reader that starts during the removal of a container gets its log to the end", async () => {
  const dir = await Deno.makeTempDir();
  try {
    const log = { debug() {}, info() {}, warn() {}, error() {} };
    await using io = new ContainerIo({
      client: {} as ContainerdClient,
      logDir: `${dir}/logs`,
      endedLogDir: `${dir}/ended`,
      stateDir: `${dir}/state`,
      limits: { maxBytes: 1 << 20, maxFiles: 1 },
      resolveUser: () => Promise.reject(new Error("no user")),
      log,
    });
    await io.start();
    const signal = AbortSignal.timeout(DEADLINE_MS);
    // The readers start at different moments of the removal.
    await Promise.all(Array.from({ length: 40 }, async (_, ticks) => {
      const id = `c${ticks}`;
      await io.prepare(id, { tty: false, stdin: false });
      await Deno.writeTextFile(io.logPath(id), "one\n");
      const removed = io.release(id, { keepLog: true });
      for (let tick = 0; tick < ticks; tick++) await setImmediate();
      assert.equal(await text(io.logs(id, { follow: true, signal })), "one\n");
      signal.throwIfAborted();
      await removed;
      assert.equal(await text(io.logs(id)), "one\n");
    }));
    assert(!signal.aborted, "a reader does not end");
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});
