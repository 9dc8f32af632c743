import assert from "node:assert/strict";
import { setImmediate } from "node:timers/promises";
import { BufferPool, LARGE_BUFFER_BYTES } from "../io/buffers.ts";
import { type Framing, moveContent } from "./content.ts";
import { DEFAULT_LIMITS } from "../limits.ts";
import { Source } from "../io/source.ts";

const RECORD_BYTES = 16 * 1024;

Deno.test("TLS records of a body that are available are written together", async () => {
  const body = new Uint8Array(20_000).map((_, i) => i);
  const records = [body.subarray(0, RECORD_BYTES), body.subarray(RECORD_BYTES)];
  const conn = {
    handshake: () => Promise.resolve({}),
    read(into: Uint8Array): Promise<number | null> {
      const record = records.shift();
      if (record !== undefined) into.set(record);
      return Promise.resolve(record?.length ?? null);
    },
  } as unknown as Deno.TlsConn;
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
    const conn = {
      handshake() {},
      async read(into: Uint8Array): Promise<number> {
        assert.ok(records.length > 0, "the client sends nothing more before the response");
        if (records.length < 2) await writing.promise;
        return new TextEncoder().encodeInto(records.shift()!, into).written;
      },
    } as unknown as Deno.TlsConn;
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
