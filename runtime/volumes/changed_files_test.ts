import assert from "node:assert/strict";
import { CHUNK_BYTES } from "../lib/chunks.ts";
import { ChangedFiles, MAX_ENTRY_BYTES } from "./rsync.ts";

const { signal } = new AbortController();
const FILES = ["a", "b", "d/a", "d/e/a"];
/** The directories of {@linkcode FILES}, last changed long before the first pass. */
const [D, E] = ["d 1 5.0 5.0 d", "d 2 5.0 5.0 d/e"];

/** Reads a list that was made `atMs` after the first, by the receiver's clock. */
function read(changes: ChangedFiles, entries: string[], { atMs = 0, senderMs = 100_000 + atMs }: Times = {}) {
  const data = ReadableStream.from([new TextEncoder().encode(entries.map((each) => `${each}\0`).join(""))]);
  return changes.read(data[Symbol.asyncIterator](), { senderMs, askedMs: atMs, answeredMs: atMs });
}

interface Times {
  atMs?: number;
  senderMs?: number;
}

/** Returns the files that rsync would compare in a second pass with this list. */
async function compared(entries: string[], options: Times & { maxChanges?: number } = {}): Promise<string[]> {
  const changes = new ChangedFiles(options);
  await read(changes, [D, E, "complete"]);
  await read(changes, [...entries, "complete"], { atMs: 10_000, ...options });
  const dir = await Deno.makeTempDir({ prefix: "hc-changes-" });
  try {
    await Deno.mkdir(`${dir}/d/e`, { recursive: true });
    for (const file of FILES) await Deno.writeTextFile(`${dir}/${file}`, "");
    await changes.markForComparison(dir, { signal });
    return FILES.filter((file) => Deno.statSync(`${dir}/${file}`).mtime!.getTime() < 1_000);
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
}

Deno.test("only changed files and those of renamed directories are compared", async () => {
  assert.deepEqual(await compared([D, E]), []);
  assert.deepEqual(await compared(["f b", "d 1 105.0 105.0 d", E, "f d/e/a"]), ["b", "d/e/a"]);
  assert.deepEqual(await compared(["d 3 5.0 5.0 d", E]), ["d/a", "d/e/a"]);
  assert.deepEqual(await compared([D, "d 2 105.0 5.0 d/e"]), ["d/e/a"]);
});

Deno.test("all files are compared after the sender's clock was set back", async () => {
  assert.deepEqual(await compared([D, E], { senderMs: 105_000 }), FILES);
});

Deno.test("all files are compared if the list of changes is too long", async () => {
  assert.deepEqual(await compared([D, E, "f a"], { maxChanges: 2 }), FILES);
  await assert.rejects(read(new ChangedFiles(), ["f ".padEnd(MAX_ENTRY_BYTES + 1, "a")]), /too long/);
});

Deno.test("every file is compared if their paths fill several chunks, and are not ASCII", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(
    await Deno.makeTempDir({ prefix: "hc-changes-ä-" }),
    (path) => Deno.remove(path, { recursive: true }),
  );
  const name = "ü".repeat(100);
  const paths = Array.from({ length: CHUNK_BYTES / name.length }, (_, index) => `${dir}/${name}${index}`);
  for (const path of paths) Deno.writeTextFileSync(path, "");
  await new ChangedFiles().markForComparison(dir, { signal });
  assert.deepEqual(paths.filter((path) => Deno.statSync(path).mtime!.getTime() >= 1_000), []);
});

Deno.test("changes are listed again after an incomplete list", async () => {
  const changes = new ChangedFiles();
  await read(changes, ["complete"]);
  const { sinceMs } = changes;
  await read(changes, ["incomplete"], { atMs: 10_000 });
  assert.equal(changes.sinceMs, sinceMs);
});
