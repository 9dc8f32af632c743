import assert from "node:assert/strict";
import { setImmediate } from "node:timers/promises";
import { DEADLINE_MS } from "../../tests/support/until.ts";
import type { ContainerdClient } from "../containerd/client.ts";
import { ContainerIo } from "./mod.ts";
import { EndedLogs } from "./ended_logs.ts";
import { LOG_OWNER_LABEL } from "../contract/logs.ts";
import { ENDED_LOG_MS, type RetentionLimits } from "./log_retention.ts";
import { readLog } from "./log_reader.ts";
import { text } from "./testing.ts";

const OPTIONS = { logLimits: { maxBytes: 1 << 20, maxFiles: 1 } };

class Bench implements AsyncDisposable {
  private constructor(readonly dir: string, readonly logs: EndedLogs) {}

  static async create(limits: Partial<RetentionLimits> = {}): Promise<Bench> {
    const dir = await Deno.makeTempDir();
    const logs = new EndedLogs(`${dir}/ended`, { ...OPTIONS, limits });
    await logs.start();
    return new Bench(dir, logs);
  }

  /** Returns what an agent finds after a restart. */
  async reopen(): Promise<Bench> {
    const logs = new EndedLogs(`${this.dir}/ended`, OPTIONS);
    await logs.start();
    return new Bench(this.dir, logs);
  }

  async end(id: string, text: string, name = ""): Promise<void> {
    await Deno.writeTextFile(`${this.dir}/${id}.log`, text);
    await this.logs.keep(id, `${this.dir}/${id}.log`, { name, applicationId: "" });
  }

  async text(id: string, removedMs?: number): Promise<string | undefined> {
    const file = await this.logs.find(id, removedMs);
    if (file === undefined) return undefined;
    const chunks = await Array.fromAsync(readLog(file));
    return chunks.map((chunk) => new TextDecoder().decode(chunk)).join("");
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Deno.remove(this.dir, { recursive: true });
  }
}

Deno.test("each log of a container that was removed twice stays readable", async () => {
  await using bench = await Bench.create();
  await bench.end("a", "one\n");
  assert.equal(await bench.text("a"), "one\n");
  await bench.end("a", "two\n");
  assert.equal(await bench.text("a"), "two\n");
  assert.equal(await bench.text("a", [...bench.logs.all][0].removedMs), "one\n");
  assert.equal(await bench.text("b"), undefined);
});

Deno.test("an empty log can be read, a missing one cannot", async () => {
  await using bench = await Bench.create();
  await bench.end("a", "");
  await bench.logs.keep("b", `${bench.dir}/b.log`, { name: "", applicationId: "" });
  assert.equal(await bench.text("a"), "");
  assert.equal(await bench.text("b"), undefined);
});

Deno.test("a name leads to the log that was kept under it last, as long as that exists", async () => {
  await using bench = await Bench.create();
  for (const id of ["a", "b"]) await bench.end(id, "one\n", "web");
  await bench.end("c", "two\n", "db");
  const found = (...words: string[]) => words.map((word) => bench.logs.search(word)?.id);
  assert.deepEqual(found("a", "web", "db", "other"), ["a", "b", "c", undefined]);
  await bench.logs.remove(({ name }) => name === "web");
  assert.deepEqual(found("web", "db"), [undefined, "c"]);
  assert.equal([...Deno.readDirSync(`${bench.dir}/ended`)].length, 1);
});

Deno.test("kept logs and their owners survive a restart, and stray files do not", async () => {
  await using bench = await Bench.create();
  await Deno.writeTextFile(`${bench.dir}/a.log`, "one\n");
  await bench.logs.keep("a", `${bench.dir}/a.log`, { name: "shop/web.v2.1", applicationId: "0123456789ab" });
  await Deno.writeTextFile(`${bench.dir}/ended/c.log.times`, "");
  const later = await (await bench.reopen()).reopen();
  assert.deepEqual([...later.logs.all].find(({ id }) => id === "a"), [...bench.logs.all][0]);
  assert.equal([...Deno.readDirSync(`${bench.dir}/ended`)].length, 1);
  assert.equal(await later.text("a"), "one\n");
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
  for (const id of ["a", "b", "c"]) {
    await few.end(id, "x\n");
    await small.end(id, "x".repeat(90_000));
  }
  for (const bench of [few, small]) {
    assert.equal(await bench.logs.sweep(Date.now()), 1);
    assert.equal(await bench.text("a"), undefined);
    assert(await bench.text("b"));
  }
});

Deno.test("a chatty service keeps its last lines, and pushes out no other log", async () => {
  await using bench = await Bench.create({ maxBytes: 200_000 });
  const lines = Array.from({ length: 50_000 }, (_, i) => `line ${i}\n`).join("");
  await bench.end("quiet", "one\n", "blog/web.1");
  for (const id of ["older", "chatty"]) await bench.end(id, lines, "shop/web.1");
  assert.equal(await bench.logs.sweep(Date.now()), 1);
  const later = await bench.reopen(), rest = await later.text("chatty");
  assert(rest!.length > 100_000 && lines.endsWith(`\n${rest}`));
  assert.deepEqual([await later.text("quiet"), await later.text("older")], ["one\n", undefined]);
  const blocks = [...Deno.readDirSync(`${bench.dir}/ended`)].map(({ name }) =>
    Deno.statSync(`${bench.dir}/ended/${name}`).blocks!
  );
  assert(blocks.reduce((sum, each) => sum + 512 * each, 0) <= 200_000);
});

Deno.test("an empty log does not replace the kept log of the same container", async () => {
  await using bench = await Bench.create();
  await bench.end("a", "one\n");
  await bench.end("a", "");
  assert.equal(await bench.text("a"), "one\n");
});

Deno.test("a reader that starts during the removal of a container gets its log to the end, once", async () => {
  const dir = await Deno.makeTempDir();
  try {
    const log = { debug() {}, info() {}, warn() {}, error() {} };
    await using io = new ContainerIo({
      client: {} as ContainerdClient,
      logDir: `${dir}/logs`,
      endedLogDir: `${dir}/ended`,
      linkDir: `${dir}/named`,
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
      await io.prepare(id, { tty: false, stdin: false, labels: { [LOG_OWNER_LABEL]: "shop+web.1@0a" } });
      await Deno.writeTextFile(`${dir}/named/shop+web.1@${id}.log`, "one\n");
      const removed = io.release(id, { keepLog: true });
      for (let tick = 0; tick < ticks; tick++) await setImmediate();
      assert.equal(await text(io.logs(id, { follow: true, signal })), "one\n");
      signal.throwIfAborted();
      await removed;
      assert.equal(await text(io.logs(id)), "one\n");
    }));
    assert(!signal.aborted, "a reader does not end");

    await io.prepare("listed", { tty: false, stdin: false });
    let isReleased = false;
    const released = io.release("listed", { keepLog: true }).finally(() => isReleased = true);
    const counts = new Set<number>();
    while (!isReleased) {
      counts.add(io.listLogs().filter(({ id }) => id === "listed").length);
      await setImmediate();
    }
    await released;
    assert.deepEqual([...counts], [1], "the log is listed once at each moment");
    assert.deepEqual([...Deno.readDirSync(`${dir}/named`)], []);
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});
