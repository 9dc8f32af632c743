import assert from "node:assert/strict";
import { writeAll } from "../../../runtime/lib/streams.ts";
import { SEED } from "../../../tests/support/seed.ts";
import { Buffer } from "node:buffer";
import { once } from "node:events";
import http from "node:http";
import https from "node:https";
// @ts-types="@types/ws"
import { WebSocket } from "ws";
import { type Random, seededRandom } from "../../../gossip/random.ts";
import http2 from "../../../runtime/deno/http2.ts";
import { freePort } from "../../../tests/support/free_port.ts";
import { DEADLINE_MS, until } from "../../../tests/support/until.ts";
import type { PeerUpstream, Route } from "../types.ts";
import { local, TestNode } from "../hop/test_node.ts";
import { SMALL_BUFFER_BYTES } from "../io/buffers.ts";
import { writeCertificate } from "../testing/certificate.ts";
import { CuttingRelay } from "../testing/cutting_relay.ts";
import { RawConnection, TestUpstream } from "../testing/support.ts";

/** Number of messages per kind of route. `ROUNDS=…` changes it, `SEED=…` repeats a run. */
const ROUNDS = Number(Deno.env.get("ROUNDS") ?? 3);
/** Number of short messages that precede them. They test the first bytes, whose timing is lost while bulk data keeps the CPU busy. */
const SHORT_ROUNDS = 3 * ROUNDS;

const MAX_BYTES = 2 << 20;
const WORKLOAD_HOST = "127.0.0.1";
const GREETING = "220 ready\r\n";

/** Address of a proxy, with the certificate authority if it uses TLS. */
interface Front {
  hostname: string;
  port: number;
  ca?: string;
}

/** The data that a client writes: chunks, with pauses between some of them. */
interface Message {
  whole: Uint8Array;
  pieces(): AsyncIterable<Uint8Array>;
}

/** Sends a message and returns the echo. */
type Client = (front: Front, message: Message) => Promise<Uint8Array>;

function messageOf(random: Random, { isShort }: { isShort: boolean }): Message {
  const whole = new Uint8Array(1 + random.int(isShort ? 500 : random.float() < 0.3 ? 20_000 : MAX_BYTES));
  // The content is unique at every position, so that lost, repeated and swapped parts are detected.
  const words = new Uint32Array(whole.buffer, 0, whole.length >> 2);
  const mark = random.int(1 << 16) << 16;
  for (let at = 0; at < words.length; at++) words[at] = Math.imul(mark + at, 0x9e3779b1);
  const most = random.float() < 0.3 ? 5_000 : 300_000;
  async function* pieces() {
    for (let at = 0; at < whole.length;) {
      const end = Math.min(whole.length, at + 1 + random.int(most));
      yield whole.subarray(at, end);
      at = end;
      if (random.float() < 0.1) await new Promise((resolve) => setTimeout(resolve, random.int(5)));
    }
  }
  return { whole, pieces };
}

/** Writes the message while reading the echo. */
async function exchange(
  to: {
    write(piece: Uint8Array): boolean;
    end(): unknown;
    once(event: "drain", listener: () => void): unknown;
  },
  echo: Promise<AsyncIterable<Uint8Array>>,
  message: Message,
): Promise<Uint8Array> {
  const reading = (async () => {
    const pieces: Uint8Array[] = [];
    for await (const piece of await echo) pieces.push(piece);
    return Buffer.concat(pieces);
  })();
  for await (const piece of message.pieces()) {
    if (!to.write(piece)) await new Promise<void>((resolve) => to.once("drain", resolve));
  }
  to.end();
  return await reading;
}

const byHttp1: Client = async ({ hostname, port, ca }, message) => {
  const options = { hostname, port, method: "POST", path: "/", agent: false, headers: { Host: "app.test" } };
  const request = ca === undefined
    ? http.request(options)
    : https.request({ ...options, ca, servername: "localhost" });
  const response = once(request, "response").then(([response]) => response);
  return await exchange(request, response, message);
};

const byHttp2: Client = async ({ hostname, port, ca }, message) => {
  const session = ca === undefined
    ? http2.connect(`http://${hostname}:${port}`)
    : http2.connect(`https://${hostname}:${port}`, { ca, servername: "localhost" });
  try {
    const stream = session.request({ ":method": "POST", ":path": "/", ":authority": "app.test" });
    return await exchange(stream, Promise.resolve(stream), message);
  } finally {
    session.close();
  }
};

const byWebSocket: Client = async ({ hostname, port, ca }, message) => {
  const socket = new WebSocket(`${ca === undefined ? "ws" : "wss"}://${hostname}:${port}/`, {
    headers: { Host: "app.test" },
    perMessageDeflate: false,
    ...(ca !== undefined && { ca, servername: "localhost" }),
  });
  try {
    await once(socket, "open");
    const answer = once(socket, "message");
    for await (const piece of message.pieces()) socket.send(piece, { fin: false });
    socket.send("", { fin: true });
    return new Uint8Array((await answer)[0]);
  } finally {
    socket.terminate();
  }
};

/** Returns a client of another protocol than HTTP. It waits for `greeting`, and for the echo of `prefix` before the message. */
function byTcp(prefix: string, greeting = ""): Client {
  return async ({ hostname, port }, message) => {
    using client = await RawConnection.open(port, hostname);
    await client.until(new RegExp(`^${greeting}`));
    await client.send(prefix);
    assert.equal(await client.until(new RegExp(`^[^]{${prefix.length}}`)), prefix);
    const send = async () => {
      for await (const piece of message.pieces()) await writeAll(client.conn, piece);
      await client.conn.closeWrite();
    };
    const [pieces] = await Promise.all([Array.fromAsync(client.conn.readable), send()]);
    return Buffer.concat(pieces);
  };
}

/** Serves a workload that echoes its input while it arrives. */
function echoWorkload() {
  return Deno.serve({ hostname: WORKLOAD_HOST, port: 0, onListen() {} }, (request) => {
    if (request.headers.get("upgrade") !== "websocket") return new Response(request.body);
    const { socket, response } = Deno.upgradeWebSocket(request);
    socket.binaryType = "arraybuffer";
    socket.onmessage = ({ data }) => socket.send(data);
    return response;
  });
}

/** Serves a workload of another protocol than HTTP, which echoes its input after a greeting. */
function rawEchoWorkload(greeting: string): TestUpstream {
  return new TestUpstream(async (connection) => {
    await connection.send(greeting);
    await connection.conn.readable.pipeTo(connection.conn.writable);
  });
}

/** A kind of host port, and the clients that it serves. */
interface PortKind {
  name: string;
  clients: Record<string, Client>;
  workload: { port: number };
  isTls?: boolean;
  /** Properties of the port's HTTP route; absent if it has none. */
  route?: Pick<Route, "isHttp2" | "ownsPort">;
  /** Whether the port is relayed. */
  isRelayed?: boolean;
}

function portKinds(workloads: Record<"web" | "raw" | "greeting", { port: number }>): PortKind[] {
  const { web, raw, greeting } = workloads;
  const webClients = { "HTTP/1.1": byHttp1, "HTTP/2": byHttp2, WebSocket: byWebSocket };
  const rawClients = {
    "text without a line end": byTcp("0032git-upload-pack /project.git"),
    "lines of text": byTcp("*1\r\n$4\r\nPING\r\n"),
    "more text than a buffer holds": byTcp("x".repeat(SMALL_BUFFER_BYTES + 1)),
    "a TLS record": byTcp("\x16\x03\x01\x02\0\x01"),
  };
  const shared = { workload: web, clients: webClients, route: {} };
  const grpc = { workload: web, clients: { "HTTP/2": byHttp2 }, route: { isHttp2: true } };
  const own = { route: { ownsPort: true } };
  const waiting = { "a client that waits for a greeting": byTcp("HELO ", GREETING) };
  return [
    { name: "shared port", ...shared },
    { name: "shared port with TLS", ...shared, isTls: true },
    { name: "port of an HTTP/2 workload", ...grpc },
    { name: "port of an HTTP/2 workload with TLS", ...grpc, isTls: true },
    { name: "own port", ...own, workload: web, clients: webClients },
    { name: "own port of an HTTP/2 workload", ...own, ...grpc, route: { ownsPort: true, isHttp2: true } },
    { name: "published port", isRelayed: true, workload: raw, clients: rawClients },
    { name: "published port", isRelayed: true, workload: greeting, clients: waiting },
  ];
}

/** Opens the ports on a node. `peer` is the node that runs the workload; absent if this one does. */
async function openPorts(
  { proxy }: TestNode,
  ports: readonly (PortKind & { hostPort: number })[],
  peer?: PeerUpstream,
): Promise<void> {
  const routes = ports.filter(({ route }) => route).map(({ hostPort, workload, route }) => (
    { id: "app", aliases: [], hostPort, upstream: peer ?? local(workload), ...route }
  ));
  const targets = [{ id: "app", address: WORKLOAD_HOST }];
  const published = ports.filter(({ isRelayed }) => isRelayed).map(({ hostPort, workload }) => (
    { hostPort, protocol: "tcp" as const, port: workload.port, targets }
  ));
  const workloads = peer ? [] : [{ id: "app", address: WORKLOAD_HOST }];
  assert.deepEqual(await proxy.apply(routes), []);
  assert.deepEqual(await proxy.applyRelays({ published, workloads }), []);
}

Deno.test(`every kind of port and route relays content unchanged, seed ${SEED}`, async (t) => {
  await using stack = new AsyncDisposableStack();
  const web = echoWorkload();
  stack.defer(() => web.shutdown());
  const cut = ({ port }: { port: number }) =>
    stack.use(new CuttingRelay({ hostname: WORKLOAD_HOST, port }, SEED)).addr;
  const ports = portKinds({
    web: cut(web.addr),
    raw: cut(stack.use(rawEchoWorkload(""))),
    greeting: cut(stack.use(rawEchoWorkload(GREETING))),
  }).map((kind) => ({ ...kind, hostPort: freePort() }));
  const dir = await Deno.makeTempDir();
  stack.defer(() => Deno.remove(dir, { recursive: true }));
  const tls = await writeCertificate(dir, "front");
  const ca = await Deno.readTextFile(tls.certFile);
  const plainPorts = ports.filter(({ isTls }) => !isTls).map(({ hostPort }) => hostPort);
  const limits = {
    connectTimeoutMs: DEADLINE_MS,
    handshakeTimeoutMs: DEADLINE_MS,
    headTimeoutMs: DEADLINE_MS,
  };
  const options = { tls, plainPorts, limits };
  const nodes = { local: "127.0.0.2", remote: "127.0.0.1" };
  const owner = stack.use(await TestNode.open({ node: "b", address: nodes.local, ...options }));
  const other = stack.use(await TestNode.open({ node: "a", address: nodes.remote, ...options }));
  await openPorts(owner, ports);
  await openPorts(other, ports, owner.asUpstream());
  const kinds = ports.flatMap(({ name, clients, hostPort, isTls, isRelayed }) =>
    Object.entries(clients).flatMap(([protocol, client]) =>
      // The relay takes no hop.
      Object.entries(isRelayed ? { local: nodes.local } : nodes).map(([node, hostname]) => (
        { name: `${name}, ${protocol}, ${node}`, client, hostname, port: hostPort, isTls }
      ))
    )
  );

  // The first round of each kind waits for a sleeping workload.
  const { sleeping } = owner.proxy;
  await sleeping.hold(WORKLOAD_HOST, () => {});
  const waking = until(
    "all clients wait",
    async () => (await sleeping.use(WORKLOAD_HOST)).inUse >= kinds.length,
  )
    .finally(() => sleeping.release(WORKLOAD_HOST));
  const steps = kinds.map(({ name, client, isTls, ...address }, n) =>
    t.step({
      name,
      sanitizeOps: false,
      sanitizeResources: false,
      sanitizeExit: false,
      async fn() {
        const random = seededRandom(SEED + n);
        await using front = new CuttingRelay(address, SEED + n);
        for (let round = 0; round < SHORT_ROUNDS + ROUNDS; round++) {
          const message = messageOf(random, { isShort: round < SHORT_ROUNDS });
          const received = await client({ ...front.addr, ...(isTls && { ca }) }, message);
          assert.equal(received.length, message.whole.length, `the length in round ${round}`);
          if (Buffer.compare(received, message.whole) === 0) continue;
          const differs = received.findIndex((byte, at) => byte !== message.whole[at]);
          assert.fail(`byte ${differs} differs in round ${round}`);
        }
      },
    })
  );
  await Promise.all([waking, ...steps]);
});
