import assert from "node:assert/strict";
import { journalBytes, readJournal } from "./journal.ts";

const entries = ["first", "second", "", "fourth"].map((text) => new TextEncoder().encode(text));
const texts = (bytes: Uint8Array) =>
  readJournal(bytes).entries.map((entry) => new TextDecoder().decode(entry));

Deno.test("a damaged byte costs only the entry that contains it", () => {
  const whole = journalBytes(entries);
  assert.deepEqual(readJournal(whole), { entries, damaged: 0, tornBytes: 0 });
  for (let at = 0; at < whole.length; at++) {
    const bytes = whole.slice();
    bytes[at] ^= 0x41;
    const { damaged, tornBytes } = readJournal(bytes);
    assert.equal(texts(bytes).length, 3, `${at}`);
    assert.equal(damaged === 1, tornBytes === 0, `${at}`);
  }
});

Deno.test("an interrupted write is recognized at each length", () => {
  const whole = journalBytes(entries);
  const before = journalBytes(entries.slice(0, 3));
  for (let length = before.length + 1; length < whole.length; length++) {
    const { entries: read, damaged, tornBytes } = readJournal(whole.subarray(0, length));
    assert.deepEqual([read.length, damaged, tornBytes], [3, 0, length - before.length]);
  }
});
