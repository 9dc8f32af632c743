import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { once } from "node:events";
import type { ServerHttp2Stream } from "node:http2";
import type { AddressInfo } from "node:net";
import { setImmediate } from "node:timers/promises";
import { seededRandom } from "../../gossip/random.ts";
import { randomBytes } from "../../tests/support/random.ts";
import { SEED } from "../../tests/support/seed.ts";
import http2 from "./http2.ts";
import { readWhole } from "./http2_streams.ts";

Deno.test("frames that a listener sends are written after received data is processed", async () => {
  const server = http2.createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const client = http2.connect(`http://127.0.0.1:${(server.address() as AddressInfo).port}`);
  await once(client, "remoteSettings");
  const during = await new Promise<number>((resolve) => {
    client.ping(() => {
      const before = client.socket.bytesWritten;
      client.ping(() => {});
      resolve(client.socket.bytesWritten - before);
    });
  });
  assert.equal(during, 0);
  await new Promise<void>((resolve) => client.ping(() => resolve()));
  client.close();
  await once(client, "close");
  server.close();
  await once(server, "close");
});

/**
 * Downloads random bodies over one session, and resets every third stream. Either the client reads slowly, or the
 * server closes the session early: Deno's client drops what it has not read when its session closes.
 */
async function downloadAll({ isSlow }: { isSlow: boolean }): Promise<void> {
  const random = seededRandom(SEED);
  const bodies = Array.from({ length: 12 }, () => randomBytes(random.int(2 << 20)));
  const server = http2.createServer({ maxSessionMemory: 64 }).listen(0, "127.0.0.1");
  let requests = 0;
  server.on("stream", async (stream: ServerHttp2Stream, headers) => {
    const index = Number(headers["body"]);
    const sizes = seededRandom(SEED + index);
    stream.on("error", () => {}).resume().respond();
    if (++requests === bodies.length && !isSlow) stream.session!.close();
    for (let at = 0; at < bodies[index].length && !stream.closed; await setImmediate()) {
      stream.write(bodies[index].subarray(at, at += 1 + sizes.int(1 << sizes.int(21))));
    }
    stream.end();
  });
  await once(server, "listening");
  const { port } = server.address() as AddressInfo;
  const client = http2.connect(`http://127.0.0.1:${port}`, { settings: { initialWindowSize: 1 << 20 } });
  const closed = once(client, "close");
  await once(client, "connect");
  client.setLocalWindowSize(4 << 20);
  await Promise.all(bodies.map(async (body, index) => {
    const maxBytes = index % 3 === 0 ? random.int(body.length + 1) : Infinity;
    const pace = seededRandom(random.int(1 << 30));
    const chunks: Uint8Array[] = [];
    let bytes = 0;
    for await (const chunk of readWhole(client.request({ body: index }))) {
      chunks.push(chunk);
      if ((bytes += chunk.length) >= maxBytes) break;
      for (let turns = isSlow ? pace.int(4) : 0; turns > 0; turns--) await setImmediate();
    }
    assert(bytes >= Math.min(maxBytes, body.length), `stream ${index} lost bytes`);
    assert(Buffer.concat(chunks).equals(body.subarray(0, bytes)), `stream ${index} got other bytes`);
  }));
  client.close();
  await closed;
  server.close();
  await once(server, "close");
}

Deno.test("joined frames reach a slow reader in order", () => downloadAll({ isSlow: true }));

Deno.test("a session that closes sends all joined frames first", () => downloadAll({ isSlow: false }));
