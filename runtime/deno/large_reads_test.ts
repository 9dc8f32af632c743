import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { hash } from "node:crypto";
import { once } from "node:events";
import type { ClientHttp2Session, ServerHttp2Stream } from "node:http2";
import net from "node:net";
import { setImmediate } from "node:timers/promises";
import { randomBytes } from "../../tests/support/random.ts";
import http2 from "./http2.ts";
import { readInLargeChunks } from "./large_reads.ts";

Deno.test("sockets with large reads share a buffer, and get all bytes in order", async () => {
  const data = randomBytes(3 << 20);
  const server = net.createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const lastBuffers = new Set<ArrayBufferLike>();
  const transfer = async (socket: net.Socket) => {
    await once(socket, "readable"); // the socket has read ahead, as after the detection of a protocol
    readInLargeChunks(socket);
    const chunks: Uint8Array[] = [];
    let last: Uint8Array | undefined;
    socket.on("data", (chunk: Uint8Array) => chunks.push(Buffer.from(last = chunk)));
    await once(socket, "close");
    assert(Buffer.concat(chunks).equals(data));
    lastBuffers.add(last!.buffer);
  };
  const transfers: Promise<void>[] = [];
  server.on("connection", (socket) => transfers.push(transfer(socket)));
  const { port } = server.address() as net.AddressInfo;
  await Promise.all([1, 2, 3].map(() => once(net.connect(port, "127.0.0.1").end(data).resume(), "close")));
  await Promise.all(transfers);
  assert.equal(lastBuffers.size, 1);
  server.close();
  await once(server, "close");
});

Deno.test("HTTP/2 streams that are read late keep their bytes while other sessions receive", async () => {
  const server = http2.createServer({ settings: { initialWindowSize: 1 << 20, maxFrameSize: 1 << 20 } });
  const readBuffers = new Set<ArrayBufferLike>();
  server.on("connection", (socket: net.Socket) => {
    readInLargeChunks(socket);
    socket.on("data", (chunk: Uint8Array) => readBuffers.add(chunk.buffer));
  });
  server.on("session", (session) => session.setLocalWindowSize(1 << 20));
  server.on("stream", async (stream: ServerHttp2Stream) => {
    const chunks: Uint8Array[] = [];
    for await (const chunk of stream.iterator({ destroyOnReturn: false })) {
      chunks.push(chunk);
      for (let turns = chunks.length % 8; turns > 0; turns--) await setImmediate();
    }
    stream.respond({ sum: hash("sha256", Buffer.concat(chunks)) }, { endStream: true });
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  const { port } = server.address() as net.AddressInfo;
  const upload = async (client: ClientHttp2Session) => {
    const body = randomBytes(2 << 20);
    const [{ sum }] = await once(client.request({ ":method": "POST" }).end(body).resume(), "response");
    assert.equal(sum, hash("sha256", body));
  };
  await Promise.all(Array.from({ length: 4 }, async () => {
    const client = http2.connect(`http://127.0.0.1:${port}`);
    await Promise.all([upload(client), upload(client)]);
    client.close();
    await once(client, "close");
  }));
  assert.equal(readBuffers.size, 1);
  server.close();
  await once(server, "close");
});
