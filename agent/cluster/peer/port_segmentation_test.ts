import assert from "node:assert/strict";
import { once } from "node:events";
import net from "node:net";
import { PeerService } from "../../../proto/gen/hypercore/v1/peer_pb.ts";
import { dialPeer, PROTOCOL } from "./handshake/dial.ts";
import { testIdentity } from "./handshake/test_identity.ts";
import { counting, keysOf, refused, startPeer, type TestPeer, turn } from "./testing.ts";

/** Number of connections in the stress tests. */
const ROUNDS = 36;

Deno.test("streams and calls share the port, regardless of segmentation", async () => {
  const directory = new Map();
  let calls = 0;
  await using b = await startPeer({ nodeId: "b", directory, routes: counting(() => calls++) });
  await using a = await startPeer({ nodeId: "a", directory });
  takeStreams(b);
  const pieces: Record<string, number[]> = {
    whole: [1 << 20],
    "byte by byte": [1],
    "the first byte alone": [1, 1 << 20],
    "small ones": [5, 3, 17, 1],
    big: [60_000],
  };
  for (const [name, sizes] of Object.entries(pieces)) {
    const bytes = new Uint8Array(name === "big" ? 200_000 : 500).map((_, i) => i % 13);
    for (let n = 0; n < ROUNDS / 2; n++) {
      assert.equal(await sendStream(b.address.port, bytes, sizes), digest(bytes), `${name}, ${n}`);
    }
    await using relay = await startRelay(b.address.port, name === "big" ? [1 << 20] : sizes);
    for (let n = 0; n < ROUNDS / 6; n++) {
      const socket = await dialPeer(
        { ...b.address, port: relay.port },
        { nodeId: "a", keys: keysOf().current(), identity: testIdentity("a"), protocol: PROTOCOL.calls },
      );
      socket.destroy();
      await once(socket, "close");
    }
  }
  await Promise.all(Array.from({ length: ROUNDS }, async (_, n) => {
    const bytes = new Uint8Array(n * 1000 + 1).fill(n % 10);
    assert.equal(await sendStream(b.address.port, bytes, [1 << 20]), digest(bytes));
    await a.peers.client(PeerService, "b").cordon({});
  }));
  assert.equal(calls, ROUNDS);
  assert.deepEqual(refused(b), []);
});

/** Reads streams to their end and responds with their digest. */
function takeStreams({ port }: TestPeer): void {
  port.transport.start({
    packet() {},
    async stream(stream) {
      const all: number[] = [];
      const buffer = new Uint8Array(4096);
      for (let n = await stream.read(buffer); n !== null; n = await stream.read(buffer)) {
        for (const byte of buffer.subarray(0, n)) all.push(byte);
      }
      await stream.write(new TextEncoder().encode(digest(all)));
      stream.close();
    },
  });
}

/** Returns the length and an order-dependent sum of the bytes. */
function digest(bytes: Iterable<number>): string {
  let sum = 0, length = 0;
  for (const byte of bytes) {
    sum = (sum * 31 + byte) % 1_000_003;
    length++;
  }
  return `${length}:${sum}`;
}

async function sendStream(port: number, bytes: Uint8Array, sizes: readonly number[]): Promise<string> {
  const socket = net.connect({ port, host: "127.0.0.1", noDelay: true, allowHalfOpen: true });
  await once(socket, "connect");
  for (let at = 0, n = 0; at < bytes.length; n++) {
    const size = sizes[n % sizes.length];
    if (!socket.write(bytes.subarray(at, at + size))) await once(socket, "drain");
    at += size;
    if (n < 8) await turn();
  }
  socket.end();
  let answer = "";
  for await (const chunk of socket) answer += String(chunk);
  return answer;
}

/** Starts a relay to `port`, which sends data there in pieces of these sizes. */
async function startRelay(port: number, sizes: readonly number[]) {
  const sockets = new Set<net.Socket>();
  const server = net.createServer((near) => {
    const far = net.connect({ port, host: "127.0.0.1", noDelay: true });
    for (const socket of [near, far]) {
      sockets.add(socket);
      socket.on("error", () => {});
      socket.once("close", () => {
        sockets.delete(socket);
        near.destroy();
        far.destroy();
      });
    }
    far.pipe(near);
    near.on("data", async (data) => {
      near.pause();
      for (let at = 0, n = 0; at < data.length; n++) {
        const size = sizes[n % sizes.length];
        far.write((data as Uint8Array).subarray(at, at + size));
        at += size;
        if (n < 8) await turn();
      }
      near.resume();
    });
  });
  server.listen(0, "127.0.0.1");
  await once(server, "listening");
  return {
    port: (server.address() as net.AddressInfo).port,
    async [Symbol.asyncDispose]() {
      const closed = once(server, "close");
      server.close();
      for (const socket of sockets) socket.destroy();
      await closed;
    },
  };
}
