import assert from "node:assert/strict";
import { setImmediate } from "node:timers/promises";
import { fake } from "../../../tests/support/fake.ts";
import { HttpError } from "../http_error.ts";
import { BufferPool, LARGE_BUFFER_BYTES } from "../io/buffers.ts";
import { Source } from "../io/source.ts";
import { DEFAULT_LIMITS } from "../limits.ts";
import { ChunkScanner, findTrailerEnd, type Framing, moveContent } from "./content.ts";

const RECORD_BYTES = 16 * 1024;

Deno.test("TLS records of a body that are available are written together", async () => {
  const body = new Uint8Array(20_000).map((_, i) => i);
  const records = [body.subarray(0, RECORD_BYTES), body.subarray(RECORD_BYTES)];
  const conn = fake<Deno.TlsConn>({
    handshake: () => Promise.resolve({}),
    read(into: Uint8Array): Promise<number | null> {
      const record = records.shift();
      if (record !== undefined) into.set(record);
      return Promise.resolve(record?.length ?? null);
    },
  });
  const source = new Source(conn, new BufferPool());
  await source.fill();
  const written: Uint8Array[] = [];
  const sink = {
    write: (bytes: Uint8Array) => void written.push(bytes.slice()),
    flush: () => undefined,
  };
  const options = { limits: DEFAULT_LIMITS, raw: true, maxBytes: Infinity, onProgress() {} };
  await moveContent(source, { kind: "length", bytes: body.length }, sink, options);
  assert.deepEqual(written, [body]);
});

Deno.test("the end of a body is relayed if it arrives while earlier data is written", async () => {
  const first = "x".repeat(RECORD_BYTES);
  const bodies: [Framing, string, string][] = [
    [{ kind: "length", bytes: first.length + 3 }, first, "end"],
    [{ kind: "chunked" }, `4000\r\n${first}`, "\r\n0\r\n\r\n"],
    [{ kind: "chunked" }, `4000\r\n${first}\r\n0\r\n`, "\r\n"],
  ];
  for (const [framing, ...records] of bodies) {
    const whole = records.join("");
    const writing = Promise.withResolvers<void>();
    const conn = fake<Deno.TlsConn>({
      handshake: () => Promise.resolve({}),
      async read(into: Uint8Array): Promise<number> {
        assert.ok(records.length > 0, "the client sends nothing more before the response");
        if (records.length < 2) await writing.promise;
        return new TextEncoder().encodeInto(records.shift()!, into).written;
      },
    });
    const source = new Source(conn, new BufferPool());
    source.resize(LARGE_BUFFER_BYTES);
    let written = "";
    const sink = {
      write: (bytes: Uint8Array) => void (written += new TextDecoder().decode(bytes)),
      async flush() {
        if (written === "") return;
        writing.resolve();
        await setImmediate();
      },
    };
    const options = { limits: DEFAULT_LIMITS, raw: true, maxBytes: Infinity, onProgress() {} };
    await moveContent(source, framing, sink, options);
    assert.equal(written, whole);
  }
});

function bytes(text: string): Uint8Array {
  return Uint8Array.from(text, (char) => char.charCodeAt(0));
}

Deno.test("chunked content is parsed independently of how it is split", () => {
  const buffer = bytes("4 \t\r\nWiki\r\n6 ;a=b\r\npedia \r\nE\r\nin \r\n\r\nchunks.\r\n0\r\n\r\n");
  for (let step = 1; step <= buffer.length; step++) {
    const scanner = new ChunkScanner(100);
    let content = "", at = 0;
    for (let end = step; !scanner.done; end += step) {
      at = scanner.scan(buffer, at, Math.min(end, buffer.length), (from, to) => {
        content += new TextDecoder().decode(buffer.subarray(from, to));
      });
    }
    assert.equal(content, "Wikipedia in \r\n\r\nchunks.");
    assert.equal(at, buffer.length - 2);
    assert.equal(findTrailerEnd(buffer, at, buffer.length), buffer.length);
  }
});

for (
  const bad of [
    "\r\n",
    "g\r\n",
    "-1\r\n",
    "+1\r\n",
    "0x1\r\n",
    " 1\r\na\r\n",
    "1 2\r\na\r\n",
    `1${" ".repeat(200)}\r\n`,
    "1\na\r\n",
    "1\r\nab",
    "1\r\na\n",
    "1;\n\r\n",
    "1;\0\r\n",
    "1\rx",
    "fffffffffffff\r\n",
    `1;${"a".repeat(200)}\r\n`,
  ]
) {
  Deno.test(`the chunk scanner refuses ${JSON.stringify(bad.slice(0, 20))}`, () => {
    const buffer = bytes(bad);
    assert.throws(
      () => new ChunkScanner(100).scan(buffer, 0, buffer.length),
      (e) => e instanceof HttpError && e.status === 400,
    );
  });
}
