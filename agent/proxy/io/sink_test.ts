import assert from "node:assert/strict";
import { fake } from "../../../tests/support/fake.ts";
import { BufferPool } from "./buffers.ts";
import { ConnectionSink } from "./sink.ts";

/** Records each write; a write accepts at most `most` bytes. */
function recorder(most = Infinity) {
  const writes: string[] = [];
  const write = (bytes: Uint8Array) => {
    const taken = bytes.subarray(0, most);
    writes.push(String.fromCharCode(...taken));
    return Promise.resolve(taken.length);
  };
  return { writes, conn: fake<Deno.Conn>({ write }) };
}

const HEAD = "HTTP/1.1 200 OK\r\n\r\n";

/** Creates a sink with HEAD buffered, and a body too long to copy, preceded by `spare` unused bytes. */
function headAndBody(conn: Deno.Conn, spare: number) {
  const sink = new ConnectionSink(conn, new BufferPool(), 512);
  sink.filled = new TextEncoder().encodeInto(HEAD, sink.buffer).written;
  const buffer = new Uint8Array(spare + 20_000).fill(120);
  buffer.fill(45, 0, spare);
  return { sink, buffer, body: buffer.subarray(spare) };
}

Deno.test("buffered data is written with a large chunk if there is room before it", async () => {
  for (const spare of [HEAD.length, HEAD.length + 100]) {
    const { writes, conn } = recorder();
    const { sink, buffer, body } = headAndBody(conn, spare);
    await sink.write(body, spare);
    await sink.flush();
    assert.deepEqual(writes, [HEAD + "x".repeat(20_000)]);
    assert.ok(buffer.subarray(0, spare - HEAD.length).every((byte) => byte === 45), "no more is overwritten");
  }
});

Deno.test("buffered data is written first if there is no room before a chunk", async () => {
  const spare = HEAD.length - 1;
  const { writes, conn } = recorder();
  const { sink, buffer, body } = headAndBody(conn, spare);
  await sink.write(body, spare);
  assert.deepEqual(writes, [HEAD, "x".repeat(20_000)]);
  assert.ok(buffer.subarray(0, spare).every((byte) => byte === 45));
});

Deno.test("partial writes are continued", async () => {
  const { writes, conn } = recorder(7_000);
  const { sink, body } = headAndBody(conn, HEAD.length);
  await sink.write(body, HEAD.length);
  assert.equal(writes.join(""), HEAD + "x".repeat(20_000));
  assert.equal(writes.length, 3);
});
