/// <reference lib="deno.ns" />
import assert from "node:assert/strict";
import { LogLines, MAX_LINE_LENGTH, MAX_LINES } from "./log_lines.ts";

const encoder = new TextEncoder();
const WEB = { atMs: 0, source: "web.1 n1" };

Deno.test("log lines are assembled from chunks of any size, without colours", () => {
  const bytes = encoder.encode("first\n\n\x1b[31mrote Größe\x1b[0m\r\nlast");
  for (let size = 1; size <= bytes.length; size++) {
    const log = new LogLines();
    for (let at = 0; at < bytes.length; at += size) log.add(bytes.subarray(at, at + size), WEB);
    const seen = log.lines.map(({ number, text }) => `${number} ${text}`);
    assert.deepEqual(seen, ["1 first", "2 ", "3 rote Größe", "4 last"], `${size}`);
  }
});

Deno.test("the browser keeps a limited number of log lines", () => {
  const log = new LogLines();
  log.add(encoder.encode("line\n".repeat(MAX_LINES + 5)), WEB);
  assert.equal(log.lines.length, MAX_LINES);
  assert.equal(log.lines[0].number, 6);
});

Deno.test("a carriage return hides no text", () => {
  const log = new LogLines();
  for (const text of ["failed\r", "retrying\r", "\n\r10 %\r20 %\n"]) log.add(encoder.encode(text), WEB);
  assert.deepEqual(log.lines.map(({ text }) => text), ["failed\nretrying", "10 %\n20 %"]);
});

Deno.test("endless output without a line break continues in new lines", () => {
  const log = new LogLines();
  for (let n = 0; n < 20; n++) log.add(encoder.encode(`${n}`.padEnd(MAX_LINE_LENGTH / 10, ".")), WEB);
  assert.equal(log.lines.length, 2);
  assert.match(log.lines[1].text, /^11\.[^]*19\.+$/);
});

Deno.test("a search keeps the lines that match, also across chunks", () => {
  const log = new LogLines("a.b");
  for (const text of ["axb\nA.", "B\nc\n"]) log.add(encoder.encode(text), WEB);
  assert.deepEqual(log.lines.map(({ text }) => text), ["A.B"]);
});

Deno.test("older lines displace the newest ones", () => {
  const log = new LogLines();
  log.add(encoder.encode(`${"line\n".repeat(MAX_LINES - 1)}newest\n`), WEB);
  log.addOlder([{ ...WEB, text: "oldest" }]);
  assert.deepEqual(
    [log.lines.length, log.lines[0].text, log.lines.at(-1)!.text],
    [MAX_LINES, "oldest", "line"],
  );
});

Deno.test("an incomplete line is continued only by its own container", () => {
  const log = new LogLines();
  log.add(encoder.encode("one\ntw"), WEB);
  log.add(encoder.encode("ready\n"), { atMs: 0, source: "db.1 n2" });
  log.add(encoder.encode("o\n"), WEB);
  const seen = log.lines.map(({ source, text }) => `${source}: ${text}`);
  assert.deepEqual(seen, ["web.1 n1: one", "db.1 n2: ready", "web.1 n1: two"]);
});
