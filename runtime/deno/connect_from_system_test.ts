import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { randomBytes } from "node:crypto";
import { freePort } from "../../tests/support/free_port.ts";
import { writeAll } from "../lib/streams.ts";
import { connectFrom, type TcpStream } from "./connect_from.ts";

const SOURCE = "127.0.0.9";
const SERVER = { hostname: "127.0.0.1", signal: new AbortController().signal };

async function connect() {
  using listener = Deno.listen({ hostname: SERVER.hostname, port: 0 });
  const client = await connectFrom(SOURCE, { ...SERVER, port: listener.addr.port });
  client.setNoDelay(true);
  client.setKeepAlive(true);
  const server = await listener.accept();
  return {
    client,
    server,
    [Symbol.dispose]() {
      client.close();
      server[Symbol.dispose]();
    },
  };
}

async function assertCarries(from: TcpStream, to: TcpStream): Promise<void> {
  const sent = randomBytes(5_000_000);
  const sending = writeAll(from, sent).then(() => from.closeWrite());
  const buffer = new Uint8Array(10_000);
  const parts = [];
  for (let count = await to.read(buffer); count !== null; count = await to.read(buffer)) {
    parts.push(buffer.slice(0, count));
  }
  await sending;
  assert.ok(sent.equals(Buffer.concat(parts)));
}

Deno.test("a connection from a chosen address carries all bytes after either half-close", async () => {
  using first = await connect();
  assert.equal(first.server.remoteAddr.hostname, SOURCE);
  await assertCarries(first.client, first.server);
  await assertCarries(first.server, first.client);
  using second = await connect();
  await assertCarries(second.server, second.client);
  await assertCarries(second.client, second.server);
});

Deno.test("a reset of such a connection fails the reads at both ends", async () => {
  using ends = await connect();
  const reading = ends.client.read(new Uint8Array(1));
  ends.client.reset();
  await assert.rejects(reading, Deno.errors.Interrupted);
  await assert.rejects(ends.server.read(new Uint8Array(1)), Deno.errors.ConnectionReset);
});

Deno.test("closing such a connection ends a write that its peer does not take", async () => {
  using ends = await connect();
  const writing = ends.client.write(new Uint8Array(50_000_000));
  await ends.server.read(new Uint8Array(1));
  ends.client.reset();
  await Promise.allSettled([writing, ends.client.closeWrite()]);
  await assert.rejects(ends.client.write(new Uint8Array(1)));
});

Deno.test("a connection fails rather than come from another address", async () => {
  const closed = { ...SERVER, port: freePort() };
  await assert.rejects(connectFrom("192.0.2.1", closed), /bind/);
  await assert.rejects(connectFrom(SOURCE, closed), Deno.errors.ConnectionRefused);
  const attempt = new AbortController();
  const connecting = connectFrom(SOURCE, { ...closed, signal: attempt.signal });
  attempt.abort(new Error("too late"));
  await assert.rejects(connecting, /too late/);
});
