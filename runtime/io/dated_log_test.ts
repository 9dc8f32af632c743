import assert from "node:assert/strict";
import { FakeTime } from "../../tests/support/fake_time.ts";
import { until } from "../../tests/support/until.ts";
import type { LogOptions } from "../engine.ts";
import { readDatedLog } from "./log_reader.ts";
import { LogFile, LogTimes, MAX_LOG_MARKS, timesPathOf } from "./log_file.ts";

const START_MS = Date.UTC(2026, 0, 1);

/** A log whose lines are written at given times. */
class TestLog implements AsyncDisposable {
  private constructor(readonly directory: string, public file: LogFile) {}

  static async create(): Promise<TestLog> {
    const directory = await Deno.makeTempDir({ prefix: "hc-dated-" });
    const log = new TestLog(directory, new LogFile(`${directory}/a.log`, { limits: LIMITS }));
    await log.file.open();
    return log;
  }

  /** Appends a text at a number of seconds after {@linkcode START_MS}. */
  async write(text: string, seconds: number): Promise<void> {
    await Deno.writeTextFile(this.file.path, text, { append: true, create: false });
    const at = new Date(START_MS + seconds * 1000);
    await Deno.utime(this.file.path, at, at);
  }

  /** Returns the selected lines, each part with its time in seconds. */
  async read(options: LogOptions = {}): Promise<string> {
    const decoder = new TextDecoder();
    let text = "";
    for await (const { data, writtenMs } of readDatedLog(this.file, options)) {
      text += (writtenMs === undefined ? "" : `${(writtenMs - START_MS) / 1000}: `) + decoder.decode(data);
    }
    return text;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Deno.remove(this.directory, { recursive: true });
  }
}

const LIMITS = { maxBytes: 1 << 20, maxFiles: 1 };
const at = (seconds: number) => START_MS + seconds * 1000;

Deno.test("lines have the time of the write after which the log was checked", async () => {
  await using log = await TestLog.create();
  await log.write("a\nb\nhal", 1);
  await log.file.trim();
  await log.write("f\nc\n", 2);
  await log.file.trim();
  await log.file.trim();
  const all = "1: a\nb\n2: half\nc\n3: d\n";
  await log.write("d\n", 3);
  assert.equal(await log.read({ hasTimes: true }), all);
  // A restarted agent continues with the same times, also after a mark was written only in part.
  await Deno.writeFile(timesPathOf(log.file.path), new Uint8Array(7), { append: true });
  log.file = new LogFile(log.file.path, { limits: LIMITS });
  await log.file.open();
  await log.write("e\n", 4);
  assert.equal(await log.read({ hasTimes: true }), `${all}4: e\n`);
  const [part] = await Array.fromAsync(readDatedLog(log.file, { hasTimes: true, tail: 3 }));
  assert.equal(await log.read({ after: part.end }), "d\ne\n");
  assert.equal(await log.read({ after: 1000, tail: 1 }), "e\n");
});

Deno.test("a period selects whole lines", async () => {
  await using log = await TestLog.create();
  for (const seconds of [1, 2, 3, 4]) {
    await log.write(`${seconds}\n`, seconds);
    await log.file.trim();
  }
  const cases: [LogOptions, string][] = [
    [{ sinceMs: at(2) }, "2\n3\n4\n"],
    [{ sinceMs: at(2.5) }, "3\n4\n"],
    [{ sinceMs: at(5) }, ""],
    [{ untilMs: at(2) }, "1\n2\n"],
    [{ untilMs: at(0) }, ""],
    [{ untilMs: at(2), follow: true }, "1\n2\n"],
    [{ sinceMs: at(2), untilMs: at(3), hasTimes: true }, "2: 2\n3: 3\n"],
    [{ sinceMs: at(3), untilMs: at(2) }, ""],
    [{ untilMs: at(3), tail: 1 }, "3\n"],
    [{ sinceMs: at(2), tail: 1 }, "4\n"],
  ];
  for (const [options, expected] of cases) {
    assert.equal(await log.read(options), expected, JSON.stringify(options));
  }
  using time = new FakeTime();
  let text = "";
  const followed = Array.fromAsync(
    readDatedLog(log.file, { untilMs: Date.now() + 300, follow: true }),
    ({ data }) => text += new TextDecoder().decode(data),
  );
  await until("the last line is read", () => text.endsWith("4\n"));
  await time.tick(300);
  await followed;
  assert.equal(text, "1\n2\n3\n4\n");
});

Deno.test("rule 8: the times of a log are bounded, and those of old lines become less exact", async () => {
  await using log = await TestLog.create();
  const path = `${log.directory}/b.times`;
  const bytes = new DataView(new ArrayBuffer(MAX_LOG_MARKS * 16));
  for (let i = 0; i < MAX_LOG_MARKS; i++) {
    bytes.setFloat64(i * 16, i + 1);
    bytes.setFloat64(i * 16 + 8, at(i));
  }
  await Deno.writeFile(path, new Uint8Array(bytes.buffer));
  const times = new LogTimes(path);
  const newest = { offset: MAX_LOG_MARKS + 1, atMs: at(MAX_LOG_MARKS) };
  await times.add(newest, 10);
  const marks = await times.read();
  assert.equal(marks.length, MAX_LOG_MARKS / 2 - 5 + 1);
  assert.deepEqual([marks[0].offset, marks.at(-1)], [12, newest]);
});
