import assert from "node:assert/strict";
import { LogFile } from "../../../runtime/io/log_file.ts";
import { READ_BUFFER_BYTES, readDatedLog } from "../../../runtime/io/log_reader.ts";
import { FIRST_WINDOW_BYTES, isFull, LogScanner, MAX_PIECE_BYTES, PAGE_LINES } from "./scan.ts";

/** A log in a real file. */
class StoredLog implements AsyncDisposable {
  readBytes = 0;

  private constructor(readonly directory: string, readonly file: LogFile) {}

  static async of(text: string, maxBytes = 8 << 20): Promise<StoredLog> {
    const directory = await Deno.makeTempDir({ prefix: "hc-scan-" });
    const file = new LogFile(`${directory}/a.log`, { limits: { maxBytes, maxFiles: 1 } });
    await file.open();
    await Deno.writeTextFile(file.path, text, { append: true });
    await file.trim();
    return new StoredLog(directory, file);
  }

  /** Yields the pages of a search, each with its newest line first. */
  async *pages(text: string, abort = new AbortController()): AsyncGenerator<string[]> {
    const scanner = new LogScanner({ logs: (_id, options = {}) => this.#read(options) });
    for (let before = BigInt(Number.MAX_SAFE_INTEGER);;) {
      const { lines } = await scanner.scan({ workloadId: "a", removedMs: 0n, text, before }, abort.signal);
      yield lines.map(({ text }) => text);
      if (!isFull(lines)) return;
      before = lines.at(-1)!.offset;
    }
  }

  async find(text: string): Promise<string[]> {
    return (await Array.fromAsync(this.pages(text))).flat().reverse();
  }

  async *#read(options: Parameters<typeof readDatedLog>[1]): ReturnType<typeof readDatedLog> {
    for await (const part of readDatedLog(this.file, options)) {
      this.readBytes += part.data.length;
      yield part;
    }
  }

  [Symbol.asyncDispose](): Promise<void> {
    return Deno.remove(this.directory, { recursive: true });
  }
}

/** Lines of varying lengths, with characters of several bytes. */
const LINES = Array.from({ length: 3_000 }, (_, n) => `${n} Größe ${"ü".repeat(n * 7919 % 401)}.`);

Deno.test("the pages of a search have each matching line once", async () => {
  await using log = await StoredLog.of(LINES.map((line) => line.replace("öß", "\x1b[1mö\x1b[mß")).join("\n"));
  for (const text of ["", "7 GRÖß", "2999 ", "e .", "absent"]) {
    const wanted = LINES.filter((line) => line.toLowerCase().includes(text.toLowerCase()));
    assert.deepEqual(await log.find(text), wanted, text);
  }
});

Deno.test("a frequent text is found without reading the whole log", async () => {
  await using log = await StoredLog.of("a line\n".repeat(200_000));
  const { value: page } = await log.pages("line").next();
  assert.equal(page.length, PAGE_LINES);
  assert(log.readBytes < 2 * FIRST_WINDOW_BYTES, `${log.readBytes}`);
});

Deno.test("a search of a trimmed log ends at its oldest kept line", async () => {
  await using log = await StoredLog.of(`${LINES.join("\n")}\n`, 300_000);
  const found = await log.find("");
  assert(log.file.base > 0 && found.length > PAGE_LINES);
  assert.deepEqual(found, LINES.slice(-found.length));
  assert.equal(new TextEncoder().encode(`${found.join("\n")}\n`).length, log.file.size() - log.file.base);
});

Deno.test("a text is found anywhere in a very long line, and shown in an excerpt", async () => {
  for (const offset of [READ_BUFFER_BYTES - 3, MAX_PIECE_BYTES - 3]) {
    await using log = await StoredLog.of(`${"x".repeat(offset)}needle${"x".repeat(2 * MAX_PIECE_BYTES)}\n`);
    const found = await log.find("needle");
    assert.equal(found.length, 1);
    assert.match(found[0], /^…?x{1,5000}needlex{1,9999}…$/);
  }
});

Deno.test("an aborted search fails instead of finding nothing", async () => {
  await using log = await StoredLog.of("needle\n");
  const abort = new AbortController();
  const page = log.pages("needle", abort).next();
  abort.abort();
  await assert.rejects(page, { name: "AbortError" });
});
