import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { once } from "node:events";
import { type AddressInfo, createServer } from "node:net";
import { seededRandom } from "../../../gossip/random.ts";
import { writeAll } from "../../../runtime/lib/streams.ts";
import { freePort } from "../../../tests/support/free_port.ts";
import { until } from "../../../tests/support/until.ts";
import type { RelayTarget } from "../types.ts";
import { local, TestNode, type TestNodeOptions } from "../hop/test_node.ts";
import { closeQuietly } from "../io/conn.ts";
import { CuttingRelay } from "../testing/cutting_relay.ts";
import { exchangeRaw, RawConnection, socketsOf, TestUpstream } from "../testing/support.ts";

const NO_TABLE = { published: [], workloads: [] };
const BULK_BYTES = 5_000_000;
const SLOW_CONNECTIONS = 8, MAX_SLOW_BYTES = 1_000_000;

/** A node that runs the workload `db`, and publishes its port. */
async function scene(
  upstream: { port: number },
  { protocol = "tcp", ...options }: TestNodeOptions & { protocol?: "tcp" | "udp" } = {},
) {
  await using stack = new AsyncDisposableStack();
  const a = stack.use(await TestNode.open({ node: "a", address: "127.0.0.1", ...options }));
  const db: RelayTarget = { id: "db", address: "127.0.0.1" };
  const hostPort = freePort();
  const publish = async (...targets: RelayTarget[]) => {
    const published = [{ hostPort, protocol, port: upstream.port, targets }];
    assert.deepEqual(await a.proxy.applyRelays({ workloads: [db], published }), []);
  };
  await publish(db);
  const owned = stack.move();
  return { a, db, hostPort, publish, [Symbol.asyncDispose]: () => owned.disposeAsync() };
}

/** Sends everything it receives back, and its own half-close after the client's. */
async function mirror({ conn }: RawConnection): Promise<void> {
  const buffer = new Uint8Array(50_000);
  for (let count = await conn.read(buffer); count !== null; count = await conn.read(buffer)) {
    await writeAll(conn, buffer.subarray(0, count));
  }
  await writeAll(conn, new TextEncoder().encode("end"));
  await conn.closeWrite();
}

async function readAll(conn: Deno.Conn): Promise<Buffer> {
  const parts: Uint8Array[] = [];
  for (;;) {
    const part = new Uint8Array(65_536);
    const count = await conn.read(part);
    if (count === null) return Buffer.concat(parts);
    parts.push(part.subarray(0, count));
  }
}

/** Sends all bytes and then a half-close. */
async function sendAll(conn: Deno.Conn, bytes: Uint8Array): Promise<void> {
  await writeAll(conn, bytes);
  await conn.closeWrite();
}

Deno.test("relayed connections carry all bytes and each half-close in both directions", async () => {
  await using upstream = new TestUpstream(mirror);
  await using nodes = await scene(upstream);
  const sent = new Uint8Array(BULK_BYTES);
  for (let at = 0; at < sent.length; at += 65_536) {
    crypto.getRandomValues(sent.subarray(at, Math.min(at + 65_536, sent.length)));
  }
  const exchange = async () => {
    const conn = await Deno.connect({ hostname: "127.0.0.1", port: nodes.hostPort });
    const [bytes] = await Promise.all([readAll(conn), sendAll(conn, sent)]);
    conn.close();
    assert.equal(bytes.length, sent.length + "end".length);
    assert.ok(bytes.subarray(0, sent.length).equals(sent));
  };
  await Promise.all([exchange(), exchange()]);
  await until("both relays end", async () => (await nodes.a.proxy.stats()).relays.open === 0);
});

Deno.test("if a workload does not accept a connection, the next target is used", async () => {
  await using upstream = new TestUpstream(mirror);
  await using nodes = await scene(upstream);
  const stopped: RelayTarget = { id: "gone", address: "127.0.0.4" };
  const refusing: RelayTarget = { id: "db", address: "127.0.0.3" };
  await nodes.publish(refusing, nodes.db);
  const ask = async () => {
    using client = await RawConnection.open(nodes.hostPort);
    await client.send("hello");
    await client.conn.closeWrite();
    return await client.rest();
  };
  const failed = async () => (await nodes.a.proxy.stats()).relays.failed;
  assert.equal(await ask(), "helloend");
  assert.equal(await failed(), 1);
  // Replicas of a service are tried in random order.
  await nodes.publish(stopped, nodes.db);
  await until("the other replica was tried first", async () => {
    assert.equal(await ask(), "helloend");
    return await failed() === 2;
  });
  await nodes.publish(stopped, refusing);
  assert.equal(await ask(), "");
});

Deno.test("relayed connections may be idle, and end with their workload", async () => {
  await using upstream = new TestUpstream(mirror);
  const limits = { idleTimeoutMs: 50, keepAliveTimeoutMs: 50, upstreamIdleTimeoutMs: 50 };
  await using nodes = await scene(upstream, { limits });
  const open = async () => {
    const client = await RawConnection.open(nodes.hostPort);
    await client.send("hello");
    await client.until(/hello/);
    return client;
  };
  using idle = await open();
  await nodes.a.serve(local(upstream));
  const request = "GET / HTTP/1.1\r\nHost: unknown.test\r\n\r\n";
  for (let i = 0; i < 3; i++) await exchangeRaw(nodes.a.port, request); // ends after the idle timeout
  await idle.send("again");
  await idle.until(/again/);

  await nodes.a.proxy.applyRelays(NO_TABLE);
  assert.equal(await idle.rest(), "");
});

Deno.test("a node closes its relayed connections at once when it ends", async () => {
  await using upstream = new TestUpstream(mirror);
  await using nodes = await scene(upstream, { limits: { shutdownGraceMs: 600_000 } });
  using client = await RawConnection.open(nodes.hostPort);
  await client.send("hello");
  await client.until(/hello/);
  await nodes.a[Symbol.asyncDispose]();
  assert.equal(await client.rest(), "");
});

Deno.test("a slow link that delivers in pieces and with pauses alters no byte and leaks nothing", async () => {
  const random = seededRandom(14);
  /** Contents of both directions of each connection; they start with its number. */
  const contents = () =>
    Array.from({ length: SLOW_CONNECTIONS }, (_, i) => {
      const bytes = random.bytes(1 + random.int(MAX_SLOW_BYTES));
      bytes[0] = i;
      return bytes;
    });
  const requests = contents(), responses = contents();
  const served: Promise<Buffer>[] = [];
  await using upstream = new TestUpstream(async ({ conn }) => {
    const first = new Uint8Array(1);
    await conn.read(first);
    const received = served[first[0]] = readAll(conn);
    await Promise.all([received, sendAll(conn, responses[first[0]])]);
  });
  await using link = new CuttingRelay({ hostname: "127.0.0.1", port: upstream.port }, 14);
  await using nodes = await scene(link.addr);
  await Promise.all(requests.map(async (request, i) => {
    using conn = await Deno.connect({ hostname: "127.0.0.1", port: nodes.hostPort });
    const [response] = await Promise.all([readAll(conn), sendAll(conn, request)]);
    assert.ok(response.equals(responses[i]), `response ${i}`);
    assert.ok((await served[i]).equals(request.subarray(1)), `request ${i}`);
  }));
  await until(
    "all connections are closed",
    () => socketsOf(nodes.hostPort).accepted.length + socketsOf(link.addr.port).opened.length === 0,
  );
  const { relays, faults } = await nodes.a.proxy.stats();
  assert.deepEqual({ relays, faults }, { relays: { open: 0, refused: 0, failed: 0 }, faults: 0 });
});

Deno.test("a reset reaches the client, so that it does not take its data for complete", async () => {
  await using upstream = createServer((socket) => socket.once("data", () => socket.resetAndDestroy()));
  await once(upstream.listen(0, "127.0.0.1"), "listening");
  await using nodes = await scene(upstream.address() as AddressInfo);
  using client = await RawConnection.open(nodes.hostPort);
  await client.send("hello");
  await assert.rejects(client.conn.read(new Uint8Array(1)), Deno.errors.ConnectionReset);
});

Deno.test("a port listens on its own addresses only, and can lead elsewhere on each", async () => {
  await using first = new TestUpstream((connection) => connection.send("0"));
  await using second = new TestUpstream((connection) => connection.send("1"));
  await using nodes = await scene(first);
  const { hostPort, db } = nodes, hosts = ["127.0.0.5", "::1"];
  const published = [first, second].map(({ port }, i) => ({
    hostPort,
    protocol: "tcp" as const,
    hosts: [hosts[i]],
    port,
    targets: [db],
  }));
  assert.deepEqual(await nodes.a.proxy.applyRelays({ ...NO_TABLE, published }), []);
  for (const [i, host] of hosts.entries()) {
    using client = await RawConnection.open(hostPort, host);
    assert.equal(await client.until(/\d/), String(i));
  }
  await assert.rejects(RawConnection.open(hostPort), Deno.errors.ConnectionRefused);
});

Deno.test("a UDP client that keeps sending follows its port to a new workload", async () => {
  using sockets = new DisposableStack();
  const udp = (hostname: string, port: number) =>
    sockets.adopt(Deno.listenDatagram({ transport: "udp", hostname, port }), (socket) => socket.close());
  const port = freePort(), client = udp("127.0.0.1", 0);
  await using nodes = await scene({ port }, { protocol: "udp" });
  for (const address of ["127.0.0.5", "127.0.0.6"]) {
    const workload = udp(address, port);
    await nodes.publish({ id: address, address });
    await client.send(Uint8Array.of(1), { transport: "udp", hostname: "127.0.0.1", port: nodes.hostPort });
    assert.deepEqual((await workload.receive())[0], Uint8Array.of(1));
  }
});

Deno.test("datagrams of any size are relayed whole, and answers reach the client that asked", async () => {
  const udp = () => Deno.listenDatagram({ transport: "udp", hostname: "127.0.0.1", port: 0 });
  const workload = udp();
  const answering = (async () => {
    for await (const [datagram, from] of workload) await workload.send(datagram.toReversed(), from);
  })();
  await using nodes = await scene(workload.addr as Deno.NetAddr, { protocol: "udp" });
  for (const target of [nodes.db, { id: "elsewhere", address: "127.0.0.1" }]) {
    await nodes.publish(target);
    const clients = [udp(), udp()];
    const port = { transport: "udp", hostname: "127.0.0.1", port: nodes.hostPort } as const;
    for (const size of [0, 1, 1_400, 60_000]) {
      const sent = clients.map(() => crypto.getRandomValues(new Uint8Array(size)));
      await Promise.all(clients.map((client, i) => client.send(sent[i], port)));
      for (const [i, client] of clients.entries()) {
        const [datagram] = await client.receive();
        assert.deepEqual(datagram, sent[i].toReversed());
      }
    }
    for (const client of clients) client.close();
  }
  workload.close();
  await answering;
});

Deno.test("relayed connections beyond the limit are closed and counted", async () => {
  await using upstream = new TestUpstream(mirror);
  await using nodes = await scene(upstream, { limits: { maxRelays: 1 } });
  using first = await RawConnection.open(nodes.hostPort);
  await first.send("hello");
  await first.until(/hello/);
  using second = await RawConnection.open(nodes.hostPort);
  assert.equal(await second.rest(), "");
  assert.deepEqual((await nodes.a.proxy.stats()).relays, { open: 1, refused: 1, failed: 0 });
});

Deno.test("a published port in use is refused with the reason, others are opened", async () => {
  await using upstream = new TestUpstream(mirror);
  await using nodes = await scene(upstream);
  const { a, db } = nodes;
  await a.serve(local(upstream));
  using taken = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  const published = [a.port, taken.addr.port, nodes.hostPort].map((hostPort) => ({
    hostPort,
    protocol: "tcp" as const,
    port: upstream.port,
    targets: [db],
  }));
  assert.deepEqual(await a.proxy.applyRelays({ ...NO_TABLE, published }), [
    { hostPort: a.port, protocol: "tcp", reason: "the port serves HTTP" },
    {
      hostPort: taken.addr.port,
      protocol: "tcp",
      reason: "the port is taken by another program",
      isTaken: true,
    },
  ]);
  assert.deepEqual(
    await a.proxy.apply([{ ...a.route(local(upstream)), hostPort: nodes.hostPort }]),
    [
      { hostPort: nodes.hostPort, reason: "the port is published for another protocol" },
    ],
  );
  closeQuietly(await Deno.connect({ hostname: "127.0.0.1", port: nodes.hostPort }));
});

Deno.test("a relayed client waits until the next container of a service listens", async () => {
  const port = freePort();
  await using test = await scene({ port }, { limits: { switchWaitMs: 600_000 } });
  const { a, db, hostPort } = test, awaited = { startsUntilMs: Number.MAX_SAFE_INTEGER };
  await a.proxy.applyRelays({
    workloads: [db],
    published: [{ hostPort, protocol: "tcp", port, targets: [db], awaited }],
  });
  using client = await Deno.connect({ hostname: "127.0.0.1", port: hostPort });
  await until("it was refused twice", async () => (await a.proxy.stats()).relays.failed > 1);
  using listener = Deno.listen({ hostname: "127.0.0.1", port });
  using served = await listener.accept();
  await sendAll(served, Buffer.from("hello"));
  assert.equal(String(await readAll(client)), "hello");
});
