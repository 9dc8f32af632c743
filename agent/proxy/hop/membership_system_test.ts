import assert from "node:assert/strict";
import { once } from "node:events";
import tls from "node:tls";
import { writeAll } from "../../../runtime/lib/streams.ts";
import { freePort } from "../../../tests/support/free_port.ts";
import { until } from "../../../tests/support/until.ts";
import { echo, exchangeRaw, RawConnection, TestUpstream } from "../testing/support.ts";
import type { HopCredentials } from "../types.ts";
import { MembershipRefused, proveMembership } from "./handshake.ts";
import { HOP_ALPN, HOP_SERVER_NAME } from "./protocol.ts";
import { HOP_KEY as KEY, local, makeNodeCertificate, pair, TestNode } from "./test_node.ts";

const LAST_GET = "GET /p HTTP/1.1\r\nHost: app.test\r\nConnection: close\r\n\r\n";
const OTHER_KEY = "01".repeat(32);
/** Size of the field with which a server begins the handshake. */
const CHALLENGE_BYTES = 33;

/** How a client differs from a member. `send` returns what it sends in place of its proof. */
type Claim = Partial<HopCredentials & { server: string; send(proof: Uint8Array): Uint8Array }>;

/** A TLS connection to a node's hop port. */
class Dialled implements Disposable {
  private constructor(readonly conn: Deno.Conn, private readonly node: TestNode) {}

  static async open(node: TestNode, alpn = [HOP_ALPN]): Promise<Dialled> {
    const { certificate: { cert }, bindHosts: [hostname], port } = node.identity;
    const tcp = await Deno.connect({ hostname, port });
    const conn = await Deno.startTls(tcp, {
      hostname: HOP_SERVER_NAME,
      caCerts: [cert],
      alpnProtocols: alpn,
    });
    return new Dialled(conn, node);
  }

  /** Performs a handshake, by default that of a member. Returns "done", "closed" or the reason of the refusal. */
  async prove(
    { server = this.node.identity.node, send = (proof) => proof, ...own }: Claim = {},
  ): Promise<string> {
    const conn = {
      read: (buffer: Uint8Array) => this.conn.read(buffer),
      write: (proof: Uint8Array) => writeAll(this.conn, send(proof)).then(() => proof.length),
    };
    try {
      await proveMembership(conn, { own: { ...this.node.identity, node: "me", ...own }, server });
      return "done";
    } catch (error) {
      return error instanceof MembershipRefused ? error.message : closed(error) ?? "closed";
    }
  }

  /** Sends bytes, and returns the number of bytes that the node sends until it closes the connection. */
  async rest(bytes: Uint8Array = new Uint8Array()): Promise<number> {
    let received = 0;
    const buffer = new Uint8Array(1_024);
    try {
      await writeAll(this.conn, bytes);
      for (let count: number | null = 0; count !== null; count = await this.conn.read(buffer)) {
        received += count;
      }
    } catch (error) {
      closed(error);
    }
    return received;
  }

  [Symbol.dispose](): void {
    this.conn.close();
  }
}

function closed(error: unknown): undefined {
  const { BrokenPipe, ConnectionReset, UnexpectedEof } = Deno.errors;
  if (![BrokenPipe, ConnectionReset, UnexpectedEof].some((kind) => error instanceof kind)) throw error;
}

Deno.test("unauthenticated clients cannot use the hop port", async (t) => {
  await using node = await TestNode.open();
  let overheard: Uint8Array;
  {
    using member = await Dialled.open(node);
    assert.equal(await member.prove({ send: (proof) => overheard = proof }), "done");
  }
  const certificate = await makeNodeCertificate();
  const cases: [what: string, claim: Claim, reason: RegExp][] = [
    ["a proof under another key", { keys: [OTHER_KEY] }, /different cluster keys/],
    ["a proof under no key, as in clusters that have none", { keys: [] }, /different cluster keys/],
    ["the key, and the id of another node", { certificate }, /another certificate/],
    ["the key, and an identity that is no member", { node: "thief" }, /not a member of its cluster/],
    ["a proof made on another connection", { send: () => overheard }, /another certificate/],
    ["a proof that another node relays", { server: "c" }, /another certificate/],
    [
      "a proof without a signature",
      { send: () => new TextEncoder().encode("\x02me\0\0\0") },
      /another certificate/,
    ],
  ];
  for (const [i, [what, claim, reason]] of cases.entries()) {
    await t.step(what, async () => {
      using dialled = await Dialled.open(node);
      assert.match(await dialled.prove(claim), reason);
      assert.equal(await dialled.rest(), 0);
      assert.equal((await node.proxy.stats()).hops.refused, i + 1);
    });
  }
  await t.step("a session without a handshake", async () => {
    using dialled = await Dialled.open(node);
    const header = Uint8Array.of(0, 0, 0, 1, 0, 0, 0, 1, 0, 0, 0, 0); // of a frame that opens a stream
    assert.match(await dialled.prove({ send: () => header }), /not a member/);
    assert.equal(await dialled.rest(), 0);
    assert.equal((await node.proxy.stats()).hops.refused, cases.length + 1);
  });
  await t.step("another protocol", async () => {
    using other = await Dialled.open(node, ["h2"]);
    await assert.rejects((other.conn as Deno.TlsConn).handshake());
    using dialled = await Dialled.open(node, []);
    assert.equal(await dialled.prove(), "closed");
  });
  await t.step("plain HTTP", async () => {
    const { port, bindHosts: [hostname] } = node.identity;
    using plain = await RawConnection.open(port, hostname);
    await plain.send(LAST_GET);
    assert.doesNotMatch(await plain.rest(), /HTTP/);
  });
});

Deno.test("unauthenticated connections time out, also within a message", async () => {
  // Long enough for TLS on a busy machine.
  await using node = await TestNode.open({ limits: { handshakeTimeoutMs: 2_000 } });
  await Promise.all([[], [0, 40, 1]].map(async (bytes) => {
    using dialled = await Dialled.open(node);
    assert.equal(await dialled.rest(Uint8Array.from(bytes)), CHALLENGE_BYTES);
  }));
});

Deno.test("a protocol violation by a member closes only its own connection", async () => {
  await using upstream = new TestUpstream(echo);
  await using nodes = await pair(upstream);
  const { b } = nodes;
  for (const frame of [[1, 0], [0, 9], [0, 0, 0, 1, 0, 0, 0, 2]]) {
    using dialled = await Dialled.open(b);
    assert.equal(await dialled.prove(), "done");
    await dialled.rest(Uint8Array.from({ length: 12 }, (_, i) => frame[i] ?? 0)); // until the end of the stream
    assert.match(await exchangeRaw(nodes.port, LAST_GET), /^HTTP\/1\.1 200 /);
  }
});

Deno.test("a malformed or missing hop field gets 400", async () => {
  await using upstream = new TestUpstream(echo);
  await using node = await TestNode.open();
  await node.serve(local(upstream));
  for (
    const field of [
      "",
      "Hypercore-Hop: app\r\n",
      "Hypercore-Hop: a 1 1.2.3.4 http\r\nHypercore-Hop: b 1 1.2.3.4 http\r\n",
    ]
  ) {
    using dialled = await Dialled.open(node);
    assert.equal(await dialled.prove(), "done");
    const connection = new RawConnection(dialled.conn);
    const request = `GET / HTTP/1.1\r\nHost: app\r\n${field}\r\n`;
    // A data frame that opens stream 1.
    await connection.send(`\0\0\0\x01\0\0\0\x01\0\0\0${String.fromCharCode(request.length)}${request}`);
    await connection.until(/HTTP\/1\.1 400 /);
  }
  assert.equal(upstream.accepted, 0);
});

Deno.test("no request is sent to a node whose certificate, id or cluster key differs", async (t) => {
  await using upstream = new TestUpstream(echo);
  await using nodes = await pair(upstream);
  await t.step("a server with another certificate", async () => {
    let received = 0;
    const impostor = tls.createServer(
      { ...await makeNodeCertificate(), ALPNProtocols: [HOP_ALPN] },
      (socket) => {
        socket.on("error", () => {});
        socket.on("data", (data) => received += data.length);
      },
    );
    impostor.on("tlsClientError", () => {});
    impostor.listen(0, "127.0.0.1");
    await once(impostor, "listening");
    try {
      const { port } = impostor.address() as { port: number };
      await nodes.a.serve(nodes.b.asUpstream({ port, hostname: "127.0.0.1" }));
      assert.match(await exchangeRaw(nodes.port, LAST_GET), /^HTTP\/1\.1 503 /);
      assert.equal(received, 0);
      await until(
        "the other certificate is reported",
        () => nodes.a.stale.some(({ detail }) => /invalid peer certificate/.test(detail)),
      );
    } finally {
      await new Promise((resolve) => impostor.close(resolve));
    }
  });
  await t.step("a member that poses as the node of the route", async () => {
    await nodes.a.serve(nodes.b.asUpstream());
    const certificate = await makeNodeCertificate();
    await nodes.a.setMembers({ ...nodes.a.identity.members, c: certificate.cert });
    await nodes.b.proxy.setHop({ ...nodes.b.identity, certificate });
    assert.match(await exchangeRaw(nodes.port, LAST_GET), /^HTTP\/1\.1 503 /);
    assert.equal(upstream.accepted, 0);
  });
  await t.step("a node that proves no cluster key", async () => {
    await nodes.b.setKeys([]);
    assert.match(await exchangeRaw(nodes.port, LAST_GET), /^HTTP\/1\.1 503 /);
    assert.equal(upstream.accepted, 0);
  });
  await t.step("a node with another cluster key", async () => {
    await nodes.a.serve(nodes.b.asUpstream());
    await nodes.b.setKeys([OTHER_KEY]);
    assert.match(
      await exchangeRaw(nodes.port, LAST_GET),
      /^HTTP\/1\.1 502 [^]*node does not accept this node/,
    );
    await until("the refusal is reported", () => nodes.a.stale.some(({ reason }) => reason === "refused"));
    assert.equal(upstream.accepted, 0);
  });
});

Deno.test("a key rotation loses no request, and invalidates the old key", async () => {
  await using upstream = new TestUpstream(echo);
  await using nodes = await pair(upstream);
  const { a, b } = nodes;
  const works = async () => assert.match(await exchangeRaw(nodes.port, LAST_GET), /^HTTP\/1\.1 200 /);
  using member = await Dialled.open(b);
  assert.equal(await member.prove(), "done");
  await works();
  for (const node of [a, b]) await node.setKeys([KEY, OTHER_KEY]);
  await works();
  for (const node of [a, b]) await node.setKeys([OTHER_KEY, KEY]);
  await works();
  for (const node of [a, b]) await node.setKeys([OTHER_KEY]);
  await member.rest(); // until the node closes it, because its key is no longer valid
  await works();
  using late = await Dialled.open(b);
  assert.match(await late.prove(), /different cluster keys/);
});

Deno.test("a node with a new certificate is reachable by peers that pin it", async () => {
  await using upstream = new TestUpstream(echo);
  await using nodes = await pair(upstream);
  const { a, b } = nodes;
  const certificate = await makeNodeCertificate();
  await b.proxy.setHop({ ...b.identity, certificate });
  await a.setMembers({ b: certificate.cert });
  assert.match(await exchangeRaw(nodes.port, LAST_GET), /^HTTP\/1\.1 200 /);
  await a.setMembers(a.identity.members);
  assert.match(await exchangeRaw(nodes.port, LAST_GET), /^HTTP\/1\.1 503 /);
});

Deno.test("a member's new certificate ends the connections that were made with the old one", async () => {
  await using node = await TestNode.open();
  using member = await Dialled.open(node);
  assert.equal(await member.prove(), "done");
  await node.setMembers({ me: (await makeNodeCertificate()).cert });
  await member.rest();
});

Deno.test("a handshake waits for the certificate of a node that has just joined", async () => {
  await using node = await TestNode.open();
  using joiner = await Dialled.open(node);
  const sent = Promise.withResolvers<void>();
  const proved = joiner.prove({ node: "new", send: (proof) => (sent.resolve(), proof) });
  await sent.promise;
  await node.proxy.stats();
  await node.setMembers({ new: node.identity.certificate.cert });
  assert.equal(await proved, "done");
});

Deno.test("opening the hop port is retried while it is briefly in use", async () => {
  await using upstream = new TestUpstream(echo);
  await using nodes = await pair(upstream);
  const held = Deno.listen({ hostname: "127.0.0.2", port: freePort() });
  setTimeout(() => held.close(), 50);
  await nodes.b.proxy.setHop({ ...nodes.b.identity, port: held.addr.port });
  await nodes.a.proxy.apply([nodes.a.route(nodes.b.asUpstream({ port: held.addr.port }))]);
  assert.match(await exchangeRaw(nodes.port, LAST_GET), /^HTTP\/1\.1 200 /);
});

Deno.test("a hop port in use is an error that names it; the previous identity stays", async () => {
  await using upstream = new TestUpstream(echo);
  await using nodes = await pair(upstream);
  using taken = Deno.listen({ hostname: "127.0.0.2", port: 0 });
  const { port } = taken.addr;
  await assert.rejects(
    nodes.b.proxy.setHop({ ...nodes.b.identity, port }),
    new RegExp(`Cannot open proxy port "${port}" for other nodes: the port is taken`),
  );
  await assert.rejects(
    nodes.b.proxy.setHop({ ...nodes.b.identity, certificate: { cert: "none", key: "none" } }),
  );
  assert.match(await exchangeRaw(nodes.port, LAST_GET), /^HTTP\/1\.1 200 /);
});

Deno.test("connections of other nodes beyond the limit are closed", async () => {
  await using node = await TestNode.open({ limits: { maxHopConnections: 1 } });
  using first = await Dialled.open(node);
  assert.equal(await first.prove(), "done");
  using second = await Dialled.open(node);
  assert.equal(await second.prove(), "closed");
});

Deno.test("a flood of unauthenticated connections is evicted and blocks no member", async () => {
  await using upstream = new TestUpstream(echo);
  const limits = {
    maxHopOpenings: 8,
    handshakeTimeoutMs: 120_000,
    shutdownGraceMs: 200,
    staleRouteWaitMs: 0,
  };
  await using nodes = await pair(upstream, { limits });
  const { b } = nodes;
  const flood: Deno.Conn[] = [];
  try {
    for (let n = 0; n < 100; n++) {
      flood.push(await Deno.connect({ hostname: b.identity.bindHosts[0], port: b.identity.port }));
    }
    await until("the flood is refused", async () => (await b.proxy.stats()).hops.refused >= 92);
    assert.match(await exchangeRaw(nodes.port, LAST_GET), /^HTTP\/1\.1 200 /);
  } finally {
    for (const conn of flood) conn.close();
  }
});

Deno.test("a restarted worker serves the hop port", async () => {
  await using upstream = new TestUpstream(echo);
  const workers: Worker[] = [];
  await using nodes = await pair(upstream, {
    createWorker: () => {
      const worker = new Worker(new URL("../testing/crash_worker.ts", import.meta.url), { type: "module" });
      workers.push(worker);
      return worker;
    },
  });
  const [, ofB] = workers;
  ofB.postMessage({ method: "stats", args: [], crash: true });
  await until("a new worker starts", () => workers.length === 3);
  await nodes.a.serve(nodes.b.asUpstream());
  await until(
    "the new worker serves",
    async () => /^HTTP\/1\.1 200 /.test(await exchangeRaw(nodes.port, LAST_GET)),
  );
});

Deno.test("an open session with one node carries no requests for another", async () => {
  await using upstream = new TestUpstream(echo);
  await using nodes = await pair(upstream);
  assert.match(await exchangeRaw(nodes.port, LAST_GET), /^HTTP\/1\.1 200 /);
  await nodes.a.serve({ ...nodes.b.asUpstream(), node: "c" });
  await nodes.a.setMembers({ ...nodes.a.identity.members, c: (await makeNodeCertificate()).cert });
  assert.match(await exchangeRaw(nodes.port, LAST_GET), /^HTTP\/1\.1 503 /);
});
