import assert from "node:assert/strict";
import { once } from "node:events";
import net from "node:net";
import tls from "node:tls";
import type { ConnectRouter } from "@connectrpc/connect";
import http2 from "../../../runtime/deno/http2.ts";
import { type ByteStream, seededRandom } from "../../../gossip/mod.ts";
import { PeerService } from "../../../proto/gen/hypercore/v1/peer_pb.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { freePort } from "../../../tests/support/free_port.ts";
import { SEED } from "../../../tests/support/seed.ts";
import { dialPeer, PROTOCOL } from "./handshake/dial.ts";
import { encodeMessage, HANDSHAKE_VERSION } from "./handshake/messages.ts";
import { PeerPort } from "./port.ts";
import { testIdentity } from "./handshake/test_identity.ts";
import { counting, keysOf, makePeerCertificate, refused, startPeer, turn } from "./testing.ts";
import { until } from "../../../tests/support/until.ts";
import { echoes, FULL_SIZES, MAX_ECHO_BYTES, SMALL_SIZES } from "./echo.ts";
import { assertSettles } from "../../../tests/support/deadline.ts";

Deno.test("UDP and TCP have the same port, on IPv4, IPv6 and both", async () => {
  const hosts = {
    "127.0.0.1": ["127.0.0.1"],
    "::1": ["::1"],
    "::": ["::1", "127.0.0.1"],
    "0.0.0.0": ["127.0.0.1"],
  };
  for (const [host, dialled] of Object.entries(hosts)) {
    const directory = new Map();
    const callers: string[] = [];
    const routes = (router: ConnectRouter) =>
      router.service(PeerService, { cordon: (_, { values }) => (callers.push(JSON.stringify(values)), {}) });
    await using b = await startPeer({ nodeId: "b", host, directory, routes });
    assert.equal(b.port.transport.local.port, b.port.address.port);
    assert(b.port.address.port > 0);
    for (const address of dialled) {
      directory.set("b", { ...b.address, host: address });
      await using a = await startPeer({ nodeId: "a", directory });
      await a.peers.client(PeerService, "b").cordon({});
    }
    assert.equal(callers.length, dialled.length);
  }
});

Deno.test("rule 8: the port echoes full-sized messages, but not without end", async () => {
  await using b = await startPeer({ nodeId: "b" });
  const { signal } = new AbortController(), series = [SMALL_SIZES, FULL_SIZES, [MAX_ECHO_BYTES, 1]];
  const answers = await Promise.all(series.map((sizes) => echoes(b.address, { sizes, signal })));
  assert.deepEqual(answers, [true, true, false]);
});

Deno.test("a port in use by UDP or TCP is named in the error", async () => {
  await using b = await startPeer({ nodeId: "b" });
  const { port } = b.address;
  const open = (taken: number) =>
    makePeerCertificate().then((certificate) =>
      PeerPort.open({
        identity: testIdentity("b"),
        bind: { host: "127.0.0.1", port: taken },
        nodeId: "c",
        certificate,
        keys: keysOf(),
        log: silentLog,
      })
    );
  await assert.rejects(open(port), new RegExp(`^Error: Cannot listen for gossip on "127.0.0.1:${port}": `));
  const tcp = freePort(); // UDP does not use it either
  const server = net.createServer().listen(tcp, "127.0.0.1");
  await once(server, "listening");
  await assert.rejects(
    open(tcp),
    new RegExp(`^Error: Cannot listen for nodes on "127.0.0.1:${tcp}": .*EADDRINUSE`),
  );
  server.close();
  await once(server, "close");
});

Deno.test("a member's malformed request ends only its own call", async () => {
  const directory = new Map();
  let calls = 0;
  await using b = await startPeer({ nodeId: "b", directory, routes: counting(() => calls++) });
  const socket = await dialPeer(b.address, {
    nodeId: "a",
    keys: keysOf().current(),
    identity: testIdentity("a"),
    protocol: PROTOCOL.calls,
  });
  const session = http2.connect("http://b", { createConnection: () => socket });
  session.on("error", () => {});
  const path = "/hypercore.v1.PeerService/Cordon";
  const request = session.request({ ":method": "POST", ":authority": "b:port", ":path": path });
  request.on("error", () => {});
  request.end();
  await once(request, "close");
  await using a = await startPeer({ nodeId: "a", directory });
  await a.peers.client(PeerService, "b").cordon({});
  assert.equal(calls, 1);
  socket.destroy();
});

Deno.test("unauthenticated calls reach no handler", async () => {
  const directory = new Map();
  let calls = 0;
  await using b = await startPeer({ nodeId: "b", directory, routes: counting(() => calls++) });
  // HTTP/2 directly after TLS.
  const socket = await openTls(b.address.port);
  const session = http2.connect("http://stranger", { createConnection: () => socket });
  session.on("error", () => {});
  const request = session.request({ ":method": "POST", ":path": "/hypercore.v1.PeerService/Cordon" });
  request.on("error", () => {});
  request.end();
  await closed(session);
  // HTTP/2 without TLS.
  const clear = http2.connect(`http://127.0.0.1:${b.address.port}`);
  clear.on("error", () => {});
  b.port.transport.start({ packet() {}, stream: (stream) => stream.close() });
  await closed(clear);
  for (const clusterKeys of [[new Uint8Array(32).fill(9)], []]) {
    await using a = await startPeer({ nodeId: "a", directory, clusterKeys });
    await assert.rejects(
      a.peers.client(PeerService, "b").cordon({}),
      /^RuntimeError: Cannot reach node "b": it rejected /,
    );
  }
  // Without ALPN, and with the hop port's protocol, which this port does not support.
  await ended(await openTls(b.address.port, []));
  await assert.rejects(openTls(b.address.port, ["hypercore-proxy/2"]), /NoApplicationProtocol/i);
  assert.equal(calls, 0);
  assert.equal(b.server.connections, 0);
  while (refused(b).length < 5) await turn(); // the client may notice the refusal first
  assert.deepEqual(refused(b), ["malformed", "proof", "key-needed", "malformed", "tls"]);
});

Deno.test("connections without a first byte time out", async () => {
  using time = new FakeTime();
  await using b = await startPeer({ nodeId: "b", limits: { firstByteMs: 300, handshakeMs: 60_000 } });
  await time.run(ended(net.connect(b.address.port, "127.0.0.1")));
  assert.deepEqual(refused(b), ["silence"]);
  while (b.port.pending > 0) await turn();
});

Deno.test("connections that stall during TLS or authentication time out", async () => {
  using time = new FakeTime();
  await using b = await startPeer({ nodeId: "b", limits: { firstByteMs: 60_000, handshakeMs: 3_000 } });
  const { port } = b.address;
  const inTls = async (socket: net.Socket) => {
    await ended(socket);
    return "tls";
  };
  const inProof = async (begin: (socket: net.Socket) => void) => {
    const socket = await openTls(port);
    begin(socket);
    await ended(socket);
    return "timeout";
  };
  const half = net.connect(port, "127.0.0.1");
  half.write(Uint8Array.of(0x16, 3, 1));
  const slow = net.connect(port, "127.0.0.1");
  // The header of a TLS record that never completes.
  slow.write(Uint8Array.of(0x16, 3, 1, 0x40, 0));
  const drip = setInterval(() => slow.write(Uint8Array.of(1)), 20);
  const hello = Uint8Array.of(1, 0, 0x23, 1, 1, ...new Uint8Array(30));
  let sent = 0;
  let proofDrip: ReturnType<typeof setInterval> | undefined;
  const ends = Promise.all([
    inTls(half),
    inTls(slow),
    inProof(() => {}),
    inProof((socket) => {
      proofDrip = setInterval(() => sent < hello.length && socket.write(hello.subarray(sent, ++sent)), 30);
    }),
  ]);
  const reasons = await time.run(ends, { stepMs: 50 });
  clearInterval(drip);
  clearInterval(proofDrip);
  assert.deepEqual(refused(b).sort(), reasons.sort());
  while (b.port.pending > 0) await turn();
});

Deno.test("rule 8: idle connections from a node's own address are evicted", async () => {
  const directory = new Map();
  const limits = { firstByteMs: 60_000, handshakeMs: 60_000, pending: 20 };
  await using b = await startPeer({ nodeId: "b", directory, limits, routes: counting(() => {}) });
  const connect = async () => {
    const socket = net.connect({ port: b.address.port, host: "127.0.0.1" });
    socket.on("error", () => {});
    await once(socket, "connect");
    return socket;
  };
  const idle: net.Socket[] = [];
  for (let n = 0; n < limits.pending; n++) idle.push(await connect());
  // Half of them have started TLS.
  for (const socket of idle.slice(0, 10)) socket.write(Uint8Array.of(0x16, 3, 1));
  while (b.port.pending < limits.pending) await turn();
  await using a = await startPeer({ nodeId: "a", directory });
  await a.peers.client(PeerService, "b").cordon({});
  await ended(idle[0]);
  for (let n = 0; n < 5; n++) idle.push(await connect());
  for (const socket of idle.slice(1, 5)) await ended(socket);
  // An authenticated connection is not counted.
  await a.peers.client(PeerService, "b").cordon({});
  assert.deepEqual(refused(b), new Array(5).fill("limit"));
  for (const socket of idle) socket.destroy();
  while (b.port.pending > 0) await turn();
});

Deno.test("rule 8: a limited number of bytes is read before authentication", async () => {
  await using b = await startPeer({ nodeId: "b", limits: { firstByteMs: 60_000, handshakeMs: 60_000 } });
  // A proof before the hello, a longer one than allowed, and an unknown message.
  for (const start of [[6, 0x7f, 0xff], [6, 0x80, 0], [9, 9, 9]]) {
    const socket = await openTls(b.address.port);
    socket.on("data", () => {});
    const bytes = new Uint8Array(1 << 20);
    bytes.set(start);
    socket.write(bytes);
    await ended(socket);
  }
  assert.deepEqual(refused(b), ["malformed", "malformed", "malformed"]);
  while (b.port.pending > 0) await turn();
});

Deno.test("a node that stalls while it joins is disconnected", async () => {
  await using b = await startPeer({ nodeId: "b", limits: { enrolMs: 50 } });
  b.port.serve({
    calls: b.server,
    enrolment: {
      async take(socket, { signal }) {
        await once(signal, "abort");
        socket.destroy();
      },
    },
  });
  const socket = tls.connect({
    ...{ host: "127.0.0.1", port: b.address.port, rejectUnauthorized: false },
    ALPNProtocols: [PROTOCOL.enrolment],
  });
  socket.on("error", () => {});
  await assertSettles(ended(socket), "the connection ends");
  await until("the port forgets the connection", () => b.port.pending === 0);
});

Deno.test("a thousand unauthenticated connections neither leak nor block members", async () => {
  const directory = new Map();
  let calls = 0;
  await using b = await startPeer({
    nodeId: "b",
    directory,
    limits: { firstByteMs: 60_000, handshakeMs: 60_000 },
    routes: counting(() => calls++),
  });
  await using a = await startPeer({ nodeId: "a", directory });
  b.port.transport.start({ packet() {}, stream: (stream) => stream.close() });
  const random = seededRandom(SEED);
  const noise = () => Uint8Array.from({ length: 1000 }, () => random.float() * 256);
  const kinds = [
    (_socket: net.Socket) => {},
    (socket: net.Socket) => void socket.write(Uint8Array.of(0x16, 3, 1, 2)),
    (socket: net.Socket) => void socket.write(noise().with(0, 0x16)),
    (socket: net.Socket) => void socket.write(noise().with(0, 7)),
    (socket: net.Socket) => void socket.destroy(),
  ];
  for (let round = 0; round < 10; round++) {
    const sockets = await Promise.all(Array.from({ length: 100 }, async (_, i) => {
      const socket = net.connect(b.address.port, "127.0.0.1").on("error", () => {});
      await once(socket, "connect");
      kinds[i % kinds.length](socket);
      return socket;
    }));
    await a.peers.client(PeerService, "b").cordon({});
    for (const socket of sockets) socket.destroy();
    await until("no connection is pending", () => b.port.pending === 0);
  }
  assert.equal(calls, 10);
  assert.equal(b.server.connections, 1);
});

Deno.test("calls are rejected until there is a handler", async () => {
  const keys = keysOf(), certificate = await makePeerCertificate();
  const bind = { host: "127.0.0.1", port: 0 };
  await using port = await PeerPort.open({
    bind,
    nodeId: "c",
    certificate,
    keys,
    identity: testIdentity("c"),
    log: silentLog,
  });
  await using _transport = port.transport;
  const peer = { nodeId: "c", ...bind, port: port.address.port, fingerprint: certificate.fingerprint };
  const early = dialPeer(peer, {
    nodeId: "a",
    keys: keys.current(),
    identity: testIdentity("a"),
    protocol: PROTOCOL.calls,
  });
  await assert.rejects(early, /it closed the connection during the handshake/);
});

Deno.test("closing the port ends all connections", async () => {
  const b = await startPeer({ nodeId: "b", limits: { firstByteMs: 60_000, handshakeMs: 60_000 } });
  const streams: ByteStream[] = [];
  b.port.transport.start({ packet() {}, stream: (stream) => void streams.push(stream) });
  const sockets = [net.connect(b.address.port, "127.0.0.1"), net.connect(b.address.port, "127.0.0.1")];
  for (const socket of sockets) socket.on("error", () => {});
  sockets[1].write("\x07");
  const proving = await openTls(b.address.port);
  const introduction = { keyed: true, nonce: new Uint8Array(32), nodeId: "a" };
  proving.write(encodeMessage({ type: "hello", version: HANDSHAKE_VERSION, introduction }));
  await once(proving, "readable"); // the challenge has arrived
  while (streams.length === 0 || b.port.pending < 2) await turn();
  await Promise.all([b[Symbol.asyncDispose](), ended(sockets[0]), ended(sockets[1]), ended(proving)]);
  assert.equal(b.port.pending, 0);
  assert.deepEqual(refused(b), ["closing"]);
  await b[Symbol.asyncDispose]();
});

async function openTls(
  port: number,
  protocols: string[] = [PROTOCOL.calls],
): Promise<tls.TLSSocket> {
  const socket = tls.connect({
    port,
    host: "127.0.0.1",
    rejectUnauthorized: false,
    ALPNProtocols: protocols,
  });
  socket.on("error", () => {});
  await once(socket, "secureConnect");
  return socket;
}

/** Waits until a connection is closed. Ignores errors, which writes during the close can cause. */
async function ended(socket: net.Socket): Promise<void> {
  const isOver = closed(socket);
  socket.on("error", () => {});
  socket.resume();
  if (!socket.closed) await isOver;
}

/** Resolves when a connection is closed, also by an error that another listener handles. */
function closed(connection: net.Socket | http2.ClientHttp2Session): Promise<void> {
  return new Promise((resolve) => connection.once("close", () => resolve()));
}
