import assert from "node:assert/strict";
import { BufferPool } from "./buffers.ts";
import type { Conn } from "./conn.ts";
import { pipe } from "../hop/mux/test_pipe.ts";
import { Source } from "./source.ts";
import { tunnel } from "./tunnel.ts";

const RECORD_BYTES = 16 * 1024, RECORDS = 40;

/** Returns a connection that ends immediately and accepts all writes. */
function emptyConn(): Conn {
  return {
    read: () => Promise.resolve(null),
    write: (bytes) => Promise.resolve(bytes.length),
    closeWrite: () => Promise.resolve(),
    close: () => {},
  };
}

Deno.test("a tunnel keeps bytes that a TLS client sends during a write", async () => {
  const buffers = new BufferPool();
  let sent = 0;
  let arrive = () => {};
  // Every other record arrives while the tunnel writes the previous one.
  const client = Object.assign(emptyConn(), {
    handshake: () => {},
    async read(into: Uint8Array): Promise<number | null> {
      if (sent === RECORDS) return null;
      if (sent % 2 === 1) await new Promise<void>((resolve) => arrive = resolve);
      into.fill(++sent, 0, RECORD_BYTES);
      return RECORD_BYTES;
    },
  });
  const received: number[] = [];
  const upstream = Object.assign(emptyConn(), {
    async write(bytes: Uint8Array): Promise<number> {
      for (let at = 0; at < bytes.length; at += RECORD_BYTES) received.push(bytes[at]);
      arrive();
      await new Promise((resolve) => setTimeout(resolve, 0));
      return bytes.length;
    },
  });
  await tunnel(
    { conn: client, source: new Source(client, buffers) },
    { conn: upstream, source: new Source(upstream, buffers) },
    () => {},
  );
  assert.deepEqual(received, Array.from({ length: RECORDS }, (_, n) => n + 1));
});

Deno.test("a client receives the last data of a closed upstream, also if it sends meanwhile", async () => {
  const buffers = new BufferPool();
  const [client, conn] = pipe();
  const refused = Promise.withResolvers<void>();
  let isRead = false;
  const upstream = Object.assign(emptyConn(), {
    async read(into: Uint8Array): Promise<number | null> {
      await refused.promise;
      if (isRead) return null;
      isRead = true;
      into.fill(7, 0, 3);
      return 3;
    },
    write(): Promise<number> {
      refused.resolve();
      return Promise.reject(new Deno.errors.BrokenPipe("closed"));
    },
  });
  const tunnelled = tunnel(
    { conn, source: new Source(conn, buffers) },
    { conn: upstream, source: new Source(upstream, buffers) },
    () => {},
  );
  tunnelled.catch(() => conn.close());
  await client.write(Uint8Array.of(1));
  const received = new Uint8Array(9);
  assert.equal(await client.read(received), 3);
  await client.write(Uint8Array.of(2));
  assert.equal(await client.read(received), null);
  await client.closeWrite();
  await tunnelled;
});
