import assert from "node:assert/strict";
import { until } from "../../../tests/support/until.ts";
import type { StreamTicket } from "./byte_streams.ts";
import { startPeer } from "./testing.ts";

const PIECE = Uint8Array.from({ length: 100_003 }, (_, index) => index * 7);
const PIECES = 200;
const TICKET: StreamTicket = { ticket: new Uint8Array(32), certificate: "" };

Deno.test("a byte stream carries data both ways until its end", async () => {
  await using pair = await startPair();
  const { signal } = new AbortController();
  using expected = pair.b.streams.expect(signal);
  using near = await pair.a.streams.open("b", expected, signal);
  using far = await expected.opened;
  const received = digestOf(near.data());
  void near.send(pieces());
  const echoed = digestOf(firstBytes(far.data(), PIECES * PIECE.length));
  await far.send(pieces());
  assert.equal(await echoed, await digestOf(pieces()));
  const ended = far.end();
  assert.equal(await received, await digestOf(pieces()));
  near[Symbol.dispose]();
  await ended;
});

Deno.test("a byte stream sends no faster than the other node reads", async () => {
  await using pair = await startPair();
  const { signal } = new AbortController();
  using expected = pair.b.streams.expect(signal);
  using near = await pair.a.streams.open("b", expected, signal);
  using far = await expected.opened;
  let sent = 0;
  const sending = far.send((async function* () {
    for (; sent < 1_000; sent++) yield PIECE;
  })());
  let last = -1;
  await until("the sender pauses", async () => {
    const before = last;
    last = sent;
    await new Promise((resolve) => setTimeout(resolve, 50));
    return sent === before;
  });
  assert(sent < 500, `${sent} pieces were sent`);
  let bytes = 0;
  for await (const part of near.data()) if ((bytes += part.length) === 1_000 * PIECE.length) break;
  await sending;
});

Deno.test("a ticket opens one byte stream, on the node that issued it", async () => {
  await using pair = await startPair();
  const { a, b } = pair;
  const { signal } = new AbortController();
  using expected = b.streams.expect(signal);
  const isClosed = async (ticket: StreamTicket) => {
    using stream = await a.streams.open("b", ticket, signal);
    assert.deepEqual(await Array.fromAsync(stream.data()), []);
  };
  await isClosed({ ...expected, ticket: expected.ticket.map((byte) => byte ^ 1) });
  using other = a.streams.expect(signal);
  await assert.rejects(a.streams.open("b", { ...expected, certificate: other.certificate }, signal), {
    code: "unavailable",
  });
  using _near = await a.streams.open("b", expected, signal);
  using _far = await expected.opened;
  await isClosed(expected);
});

Deno.test("a canceled call closes its byte stream on both nodes", async () => {
  await using pair = await startPair();
  const call = new AbortController();
  const { signal } = new AbortController();
  using expected = pair.b.streams.expect(call.signal);
  using near = await pair.a.streams.open("b", expected, signal);
  using far = await expected.opened;
  call.abort();
  assert.deepEqual(await Array.fromAsync(near.data()), []);
  await far.send(pieces());
  using late = pair.b.streams.expect(call.signal);
  await assert.rejects(late.opened, { name: "AbortError" });
});

Deno.test("opening a byte stream fails with the reason", async () => {
  await using pair = await startPair();
  const { signal } = new AbortController();
  await assert.rejects(pair.a.streams.open("d", TICKET, signal), {
    code: "unavailable",
    message: 'Cannot reach node "d": it is not a member of this cluster',
  });
  await pair.b[Symbol.asyncDispose]();
  await assert.rejects(pair.a.streams.open("b", TICKET, signal), {
    code: "unavailable",
    message: 'Cannot reach node "b": connection refused',
  });
});

async function startPair() {
  const directory = new Map();
  await using stack = new AsyncDisposableStack();
  const a = stack.use(await startPeer({ nodeId: "a", directory }));
  const b = stack.use(await startPeer({ nodeId: "b", directory }));
  const owned = stack.move();
  return { a, b, [Symbol.asyncDispose]: () => owned.disposeAsync() };
}

async function* pieces(): AsyncGenerator<Uint8Array> {
  for (let index = 0; index < PIECES; index++) yield PIECE;
}

async function* firstBytes(data: AsyncIterable<Uint8Array>, bytes: number): AsyncGenerator<Uint8Array> {
  for await (const part of data) {
    yield part;
    bytes -= part.length;
    if (bytes <= 0) return;
  }
}

async function digestOf(data: AsyncIterable<Uint8Array>): Promise<string> {
  const all = await new Response(ReadableStream.from(data)).arrayBuffer();
  return `${all.byteLength} ${new Uint8Array(await crypto.subtle.digest("SHA-256", all)).toHex()}`;
}
