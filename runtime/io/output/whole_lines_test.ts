import assert from "node:assert/strict";
import { seededRandom } from "../../../gossip/random.ts";
import { MAX_HELD_LINE_BYTES, WholeLines } from "./whole_lines.ts";

const encode = (text: string) => new TextEncoder().encode(text);
const decode = (data: Uint8Array) => new TextDecoder().decode(data);

Deno.test("lines stay whole and in order, however the two streams are cut and mixed", () => {
  for (let seed = 1; seed <= 50; seed++) {
    const random = seededRandom(seed);
    const linesOf = (stream: string) => Array.from({ length: 20 }, (_, n) => `${stream} ${n}`);
    const unread = { stdout: linesOf("stdout").join("\n"), stderr: linesOf("stderr").join("\n") };
    const lines = new WholeLines();
    let log = "";
    while (unread.stdout + unread.stderr !== "") {
      const stream = random.int(2) === 0 ? "stdout" : "stderr";
      const length = random.int(30);
      log += decode(lines.push(stream, encode(unread[stream].slice(0, length))));
      unread[stream] = unread[stream].slice(length);
    }
    const stored = (log + decode(lines.end())).split("\n");
    assert.equal(stored.length, 40, `seed ${seed}`);
    for (const stream of ["stdout", "stderr"]) {
      assert.deepEqual(stored.filter((line) => line.startsWith(stream)), linesOf(stream), `seed ${seed}`);
    }
  }
});

Deno.test("an endless line is not held beyond the limit", () => {
  const lines = new WholeLines();
  assert.equal(lines.push("stdout", new Uint8Array(MAX_HELD_LINE_BYTES - 1)).length, 0);
  assert.equal(lines.push("stdout", new Uint8Array(1)).length, MAX_HELD_LINE_BYTES);
  assert.equal(decode(lines.push("stderr", encode("warning\n"))), "\nwarning\n");
});
