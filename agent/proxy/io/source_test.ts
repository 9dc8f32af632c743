import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { setImmediate } from "node:timers/promises";
import { seededRandom } from "../../../gossip/random.ts";
import { fake } from "../../../tests/support/fake.ts";
import { BufferPool, LARGE_BUFFER_BYTES, SMALL_BUFFER_BYTES } from "./buffers.ts";
import { HttpError } from "../http_error.ts";
import { Source } from "./source.ts";

/** Creates the source of a connection that provides `text`, at most `step` bytes per read, then ends. */
function sourceOf(text: string, step = Infinity): Source {
  const bytes = new TextEncoder().encode(text);
  let at = 0;
  const read = (into: Uint8Array) => {
    const piece = bytes.subarray(at, at + Math.min(step, into.length));
    into.set(piece);
    at += piece.length;
    return Promise.resolve(piece.length === 0 ? null : piece.length);
  };
  return new Source(fake<Deno.Conn>({ read }), new BufferPool());
}

Deno.test("a full buffer pauses reading until there is room", async () => {
  const source = sourceOf("x".repeat(100_000));
  while (source.buffered < source.buffer.length) await source.fill();
  assert.equal(await source.fill(), 0);
  assert.equal(source.isReading, false);
  assert.equal(source.ended, false);
  source.start = 1000;
  assert.equal(await source.fill(), 1000);
});

Deno.test("concurrent reads share the pending one", async () => {
  const source = sourceOf("abc");
  const first = source.fill();
  assert.equal(source.fill(), first);
  assert.equal(await first, 3);
  assert.equal(source.isReading, false);
});

Deno.test("a head is found regardless of how it is split", async () => {
  const head = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";
  for (let step = 1; step <= head.length; step++) {
    let firstBytes = 0;
    const source = sourceOf(head + head, step);
    assert.equal(await source.head(1000, () => firstBytes++), head.length);
    assert.equal(firstBytes, 1);
  }
  const source = sourceOf(head + head);
  await source.fill();
  assert.equal(source.head(1000), head.length);
  source.start = head.length;
  assert.equal(source.head(1000), 2 * head.length);
});

Deno.test("too long, truncated and missing heads are distinguished", async () => {
  const isHttpError = (status: number) => (error: unknown) =>
    error instanceof HttpError && error.status === status;
  await assert.rejects(async () => await sourceOf("x".repeat(5000), 100).head(1000), isHttpError(431));
  await assert.rejects(async () => await sourceOf("GET / HTTP/1.1\r\n").head(1000), isHttpError(400));
  assert.equal(await sourceOf("").head(1000), -1);
});

/**
 * Creates the source of a TLS connection whose reads have these results; a promise is a read that waits for
 * data.
 */
function secureSourceOf(results: (number | Error | Promise<number | null>)[]): Source {
  const read = () => {
    const result = results.shift() ?? null;
    return result instanceof Error ? Promise.reject(result) : Promise.resolve(result);
  };
  const source = new Source(
    fake<Deno.TlsConn>({ read, handshake: () => Promise.resolve({}) }),
    new BufferPool(),
  );
  source.resize(256 * 1024);
  return source;
}

Deno.test("available TLS records are read together without waiting for more", async () => {
  const later = Promise.withResolvers<number>();
  const source = secureSourceOf([16384, 16384, 100, later.promise]);
  assert.equal(await source.fill(), 16384);
  await source.fillReady();
  assert.equal(source.buffered, 16384 * 2 + 100);
  assert.equal(source.isReading, true);
  source.start = source.end;
  later.resolve(7);
  assert.equal(await source.fill(), 7);
  assert.equal(source.buffered, 7);
});

Deno.test("combined reads stop at the end and when a record might not fit", async () => {
  const ended = secureSourceOf([5]);
  await ended.fill();
  await ended.fillReady();
  assert.equal(ended.ended, true);
  const full = secureSourceOf(new Array(20).fill(16384));
  await full.fill();
  await full.fillReady();
  assert.equal(full.buffered, 256 * 1024);
  assert.equal(full.isReading, false);
});

Deno.test("the failure of an early read is reported by all later ones", async () => {
  const source = secureSourceOf([5, new Error("reset")]);
  await source.fill();
  await source.fillReady();
  assert.equal(source.buffered, 5);
  await assert.rejects(source.fill(), /reset/);
  await assert.rejects(source.fill(), /reset/);
});

Deno.test("reads of plain connections are not combined", async () => {
  const source = sourceOf("x".repeat(100), 10);
  await source.fill();
  assert.equal(source.fillReady(), undefined);
  assert.equal(source.buffered, 10);
});

Deno.test("every byte is delivered once, whenever reads complete and the source is handed over", async () => {
  const whole = new Uint8Array(100_000).map((_, at) => at % 251);
  for (let seed = 0; seed < 100; seed++) {
    const random = seededRandom(seed);
    let sent = 0, isReading = false;
    const read = async (into: Uint8Array) => {
      assert.ok(!isReading, `two reads are pending, seed ${seed}`);
      isReading = true;
      if (random.float() < 0.5) await setImmediate();
      isReading = false;
      const piece = whole.subarray(sent, sent + Math.min(into.length, 1 + random.int(16_384)));
      into.set(piece);
      sent += piece.length;
      return piece.length === 0 ? null : piece.length;
    };
    const source = new Source(
      fake<Deno.TlsConn>({ read, handshake: () => Promise.resolve({}) }),
      new BufferPool(),
    );
    const parts: Uint8Array[] = [];
    const steps = [
      () => source.fill(),
      () => source.fillReady(),
      () => void source.readAhead(),
      () => source.resize(random.float() < 0.5 ? SMALL_BUFFER_BYTES : LARGE_BUFFER_BYTES),
      () => parts.push(source.buffer.slice(source.start, source.start += random.int(source.buffered + 1))),
      async () => {
        const { buffered } = source;
        await setImmediate();
        assert.equal(source.buffered, buffered, `bytes have appeared unasked, seed ${seed}`);
      },
    ];
    for (let left = random.int(30); left > 0; left--) await steps[random.int(steps.length)]();
    while (source.buffered > 0 || !source.ended) {
      parts.push(source.buffer.slice(source.start, source.start = source.end));
      await source.fill();
    }
    assert.ok(Buffer.concat(parts).equals(whole), `seed ${seed}`);
  }
});
