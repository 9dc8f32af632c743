import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { seededRandom } from "../../../gossip/random.ts";
import { freePort } from "../../../tests/support/free_port.ts";
import { until } from "../../../tests/support/until.ts";
import type { HopIdentity, RelayTarget } from "../types.ts";
import { TestNode, type TestNodeOptions } from "../hop/test_node.ts";
import { TestRelay } from "../hop/test_relay.ts";
import { closeQuietly, writeAll } from "../io/conn.ts";
import { exchangeRaw, RawConnection, socketsOf, TestUpstream } from "../testing/support.ts";

const NO_TABLE = { services: [], published: [], workloads: [] };
const BULK_BYTES = 5_000_000;
const SLOW_CONNECTIONS = 8, MAX_SLOW_BYTES = 1_000_000;
const BUSY_CONNECTIONS = 32;

/** Two nodes: `b` runs the workload `db`, `a` publishes its port. */
async function scene(
  upstream: { port: number },
  { protocol = "tcp", ...options }: TestNodeOptions & { protocol?: "tcp" | "udp" } = {},
) {
  await using stack = new AsyncDisposableStack();
  const a = stack.use(await TestNode.open({ node: "a", address: "127.0.0.1", ...options }));
  const b = stack.use(await TestNode.open({ node: "b", address: "127.0.0.2", ...options }));
  const remote: RelayTarget = { id: "db", upstream: b.asUpstream() };
  const hostPort = freePort();
  const publish = async (...targets: RelayTarget[]) => {
    const published = [{ hostPort, protocol, port: upstream.port, targets }];
    assert.deepEqual(await a.proxy.applyRelays({ ...NO_TABLE, published }), []);
  };
  const workloads = [{ id: "db", address: "127.0.0.1" }];
  assert.deepEqual(await b.proxy.applyRelays({ ...NO_TABLE, workloads }), []);
  await publish(remote);
  const owned = stack.move();
  return { a, b, remote, hostPort, publish, [Symbol.asyncDispose]: () => owned.disposeAsync() };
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

/** The nodes of {@linkcode scene}, with a link between them that the test can disturb. */
async function linkedScene(upstream: { port: number }, options?: TestNodeOptions) {
  await using stack = new AsyncDisposableStack();
  const nodes = stack.use(await scene(upstream, options));
  const { port, bindHosts: [hostname] } = nodes.b.identity;
  const link = stack.use(new TestRelay({ hostname, port }));
  const overLink = nodes.b.asUpstream({ hostname: "127.0.0.1", port: link.port });
  await nodes.publish({ id: "db", upstream: overLink });
  /** Returns the number of open sockets of both nodes, from the client to the workload. */
  const openSockets = () => {
    const accepted = [nodes.hostPort, port].map((each) => socketsOf(each).accepted);
    const opened = [link.port, upstream.port].map((each) => socketsOf(each).opened);
    return [...accepted, ...opened].flat().length;
  };
  const owned = stack.move();
  return { ...nodes, link, openSockets, [Symbol.asyncDispose]: () => owned.disposeAsync() };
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
  await until("both relays end", async () => (await nodes.b.proxy.stats()).relays.open === 0);
});

Deno.test("if a workload does not accept a connection, the next target is used", async () => {
  await using upstream = new TestUpstream(mirror);
  await using nodes = await scene(upstream);
  const stopped: RelayTarget = { id: "gone", upstream: nodes.b.asUpstream() };
  const refusing: RelayTarget = { id: "db", upstream: { kind: "local", hostname: "127.0.0.3" } };
  await nodes.publish(refusing, nodes.remote);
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
  await nodes.publish(stopped, nodes.remote);
  await until("the other replica was tried first", async () => {
    assert.equal(await ask(), "helloend");
    return await failed() === 2;
  });
  await nodes.publish(stopped, refusing);
  assert.equal(await ask(), "");
});

Deno.test("a revoked node loses its relayed connections and gets no new ones", async (t) => {
  await using upstream = new TestUpstream(mirror);
  await using nodes = await scene(upstream);
  const { a, b } = nodes;
  const set = (node: TestNode, changes: Partial<HopIdentity>) =>
    node.proxy.setHop({ ...node.identity, ...changes });
  const works = async (client: RawConnection) => {
    await client.send("ping");
    await client.until(/ping/);
  };
  const open = async () => {
    const client = await RawConnection.open(nodes.hostPort);
    await works(client);
    return client;
  };
  const isCutOff = async (client: RawConnection) => {
    await until("the relay ends", async () => (await b.proxy.stats()).relays.open === 0);
    assert.equal(await client.rest(), "");
    const { accepted } = upstream;
    using late = await RawConnection.open(nodes.hostPort);
    assert.equal(await late.rest(), "");
    assert.equal(upstream.accepted, accepted);
  };

  for (const [role, node, other] of [["client", b, a], ["server", a, b]] as const) {
    await t.step(`as the ${role}`, async () => {
      using client = await open();
      await set(node, { revoked: ["another"] });
      await works(client);
      await set(node, { revoked: ["another", other.identity.node] });
      await isCutOff(client);
    });
    await set(node, {});
  }

  await t.step("new keys and the revocation of a third node end no connection", async () => {
    using client = await open();
    for (const node of [a, b]) await set(node, { keysId: "new", revoked: ["another"] });
    await works(client);
  });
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
  await nodes.a.serve(nodes.b.asUpstream());
  const request = "GET / HTTP/1.1\r\nHost: unknown.test\r\n\r\n";
  for (let i = 0; i < 3; i++) await exchangeRaw(nodes.a.port, request); // ends after the idle timeout
  await idle.send("again");
  await idle.until(/again/);

  await nodes.b.proxy.applyRelays(NO_TABLE);
  assert.equal(await idle.rest(), "");
});

for (const ending of ["a", "b"] as const) {
  Deno.test(`node ${ending} closes its relayed connections at once when it ends`, async () => {
    await using upstream = new TestUpstream(mirror);
    await using nodes = await scene(upstream, { limits: { shutdownGraceMs: 600_000 } });
    using client = await RawConnection.open(nodes.hostPort);
    await client.send("hello");
    await client.until(/hello/);
    await nodes[ending][Symbol.asyncDispose]();
    assert.equal(await client.rest(), "");
  });
}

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
  await using nodes = await linkedScene(upstream, { limits: { upstreamIdleTimeoutMs: 200 } });
  nodes.link.pace = () => ({
    bytes: 1 + random.int(random.float() < 0.5 ? 100 : 20_000),
    delayMs: random.float() < 0.02 ? random.int(10) : 0,
  });
  await Promise.all(requests.map(async (request, i) => {
    using conn = await Deno.connect({ hostname: "127.0.0.1", port: nodes.hostPort });
    const [response] = await Promise.all([readAll(conn), sendAll(conn, request)]);
    assert.ok(response.equals(responses[i]), `response ${i}`);
    assert.ok((await served[i]).equals(request.subarray(1)), `request ${i}`);
  }));
  // A session between nodes closes once it has no streams.
  await until("all connections are closed", () => nodes.openSockets() === 0);
  for (const { proxy } of [nodes.a, nodes.b]) {
    const { relays, faults } = await proxy.stats();
    assert.deepEqual({ relays, faults }, { relays: { open: 0, refused: 0, failed: 0 }, faults: 0 });
  }
});

for (const [what, disturb] of [["lost", "cut"], ["blocked", "stall"]] as const) {
  Deno.test(`a ${what} link resets both ends, so that neither takes its data for complete`, async () => {
    /** How each connection of the workload ends, by the index that it sends to its client. */
    const ends: Promise<unknown>[] = [];
    await using upstream = new TestUpstream(async ({ conn }, index) => {
      const serve = async () => {
        await conn.write(Uint8Array.of(index));
        while (await conn.read(new Uint8Array(100_000)));
      };
      await (ends[index % 256] = serve().catch((error) => error));
    });
    await using nodes = await linkedScene(upstream, { limits: { hopSilenceMs: 600 } });
    await using stack = new AsyncDisposableStack();
    // Retried, because a busy machine can exceed the short ping timeout while the link still works.
    const connect = () =>
      until("a client reaches the workload", async () => {
        const conn = stack.use(await Deno.connect({ hostname: "127.0.0.1", port: nodes.hostPort }));
        const index = new Uint8Array(1);
        return await conn.read(index).catch(() => null) === 1 ? { conn, end: ends[index[0]] } : undefined;
      });
    const clients = await Promise.all(Array.from({ length: BUSY_CONNECTIONS + 1 }, connect));
    nodes.link[disturb]();
    const [idle, ...busy] = clients.map(({ conn }) => conn);
    // More than fits into the buffers of the link, so that a write of the first node is pending.
    const part = new Uint8Array(100_000);
    const writes = busy.map((conn) =>
      assert.rejects(async () => {
        for (;;) await writeAll(conn, part);
      })
    );
    await assert.rejects(idle.read(new Uint8Array(1)), Deno.errors.ConnectionReset);
    await Promise.all(writes);
    for (const { end } of clients) assert.ok(await end instanceof Deno.errors.ConnectionReset);
    await until("all connections are closed", () => nodes.openSockets() === 0);
  });
}

Deno.test("datagrams of any size are relayed whole, and answers reach the client that asked", async () => {
  const udp = () => Deno.listenDatagram({ transport: "udp", hostname: "127.0.0.1", port: 0 });
  const workload = udp();
  const answering = (async () => {
    for await (const [datagram, from] of workload) await workload.send(datagram.toReversed(), from);
  })();
  await using nodes = await scene(workload.addr as Deno.NetAddr, { protocol: "udp" });
  const local: RelayTarget = { id: "db", upstream: { kind: "local", hostname: "127.0.0.1" } };
  for (const target of [nodes.remote, local]) {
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
  const { a, remote } = nodes;
  await a.serve(remote.upstream as ReturnType<TestNode["asUpstream"]>);
  using taken = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  const published = [a.port, taken.addr.port, nodes.hostPort].map((hostPort) => ({
    hostPort,
    protocol: "tcp" as const,
    port: upstream.port,
    targets: [remote],
  }));
  assert.deepEqual(await a.proxy.applyRelays({ ...NO_TABLE, published }), [
    { hostPort: a.port, protocol: "tcp", reason: "the port serves HTTP" },
    { hostPort: taken.addr.port, protocol: "tcp", reason: "the port is taken by another program" },
  ]);
  assert.deepEqual(
    await a.proxy.apply([{ ...a.route(remote.upstream as never), hostPort: nodes.hostPort }]),
    [
      { hostPort: nodes.hostPort, reason: "the port is published for another protocol" },
    ],
  );
  closeQuietly(await Deno.connect({ hostname: "127.0.0.1", port: nodes.hostPort }));
});
