import assert from "node:assert/strict";
import { writeAll } from "../../../runtime/lib/streams.ts";
import { until } from "../../../tests/support/until.ts";
import { BufferPool } from "../io/buffers.ts";
import { closeQuietly } from "../io/conn.ts";
import { Deadlines } from "../io/deadlines.ts";
import { DEFAULT_LIMITS } from "../limits.ts";
import { echo, exchangeRaw, RawConnection, TestUpstream } from "../testing/support.ts";
import type { HopSettings } from "../types.ts";
import { admitMember } from "./handshake.ts";
import { MAX_STREAMS } from "./mux/session.ts";
import { WindowBudget } from "./mux/windows.ts";
import { HOP_ALPN } from "./protocol.ts";
import { HopSessions, MAX_DIALS, STREAMS_BEFORE_NEXT } from "./sessions.ts";
import { HOP_KEY, pair, type TestNodeOptions } from "./test_node.ts";
import { TestRelay } from "./test_relay.ts";
import { assertSettles } from "../../../tests/support/deadline.ts";

const GET = "GET /p HTTP/1.1\r\nHost: app.test\r\n\r\n";
const LAST_GET = "GET /p HTTP/1.1\r\nHost: app.test\r\nConnection: close\r\n\r\n";
const LAST_POST = "POST /p HTTP/1.1\r\nHost: app.test\r\nContent-Length: 5\r\nConnection: close\r\n\r\nhello";

/** Starts two nodes with a relay for the connections from `a` to `b`. */
async function relayed(upstream: { port: number }, options: TestNodeOptions = {}) {
  await using stack = new AsyncDisposableStack();
  const nodes = stack.use(await pair(upstream, options));
  const { port, bindHosts: [hostname] } = nodes.b.identity;
  const relay = stack.use(new TestRelay({ hostname, port }));
  const viaRelay = nodes.b.asUpstream({ hostname: "127.0.0.1", port: relay.port });
  await nodes.a.serve(viaRelay);
  const owned = stack.move();
  return { ...nodes, relay, viaRelay, [Symbol.asyncDispose]: () => owned.disposeAsync() };
}

/** An upstream that answers only after `release`. */
class Gate {
  waiting = 0;
  readonly #opened = Promise.withResolvers<void>();
  release = () => this.#opened.resolve();
  readonly serve = async (connection: RawConnection): Promise<void> => {
    for (;;) {
      await connection.until(/\r\n\r\n/);
      this.waiting++;
      await this.#opened.promise;
      await connection.send("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok");
    }
  };
}

Deno.test("requests to one node share connections; more are opened with the load", async () => {
  const gate = new Gate();
  await using upstream = new TestUpstream(gate.serve);
  await using nodes = await relayed(upstream);
  const { relay } = nodes;
  const ask = (count: number) => Array.from({ length: count }, () => exchangeRaw(nodes.port, LAST_GET));
  const few = ask(STREAMS_BEFORE_NEXT);
  await until("the first session is busy", () => gate.waiting === STREAMS_BEFORE_NEXT);
  assert.deepEqual([relay.accepted, relay.open], [1, 1]);
  const more = ask(8);
  await until("a second session is used", () => gate.waiting === STREAMS_BEFORE_NEXT + 8 && relay.open === 2);
  gate.release();
  for (const answer of await Promise.all([...few, ...more])) assert.match(answer, /^HTTP\/1\.1 200 [^]*ok$/);
  assert.equal(relay.accepted, 2);
});

Deno.test("unused sessions, and those to nodes without a route, are closed", async () => {
  await using upstream = new TestUpstream(echo);
  {
    await using nodes = await relayed(upstream, { limits: { upstreamIdleTimeoutMs: 50 } });
    assert.match(await exchangeRaw(nodes.port, LAST_GET), /^HTTP\/1\.1 200 /);
    await until("the session is closed", () => nodes.relay.open === 0);
    assert.match(await exchangeRaw(nodes.port, LAST_GET), /^HTTP\/1\.1 200 /);
  }
  await using nodes = await relayed(upstream);
  assert.match(await exchangeRaw(nodes.port, LAST_GET), /^HTTP\/1\.1 200 /);
  await nodes.a.proxy.apply([]);
  await until("the session is closed", () => nodes.relay.open === 0);
  assert.equal((await nodes.b.proxy.stats()).cutConnections, 0);
});

Deno.test("a node closes idle sessions of other nodes", async () => {
  await using upstream = new TestUpstream(echo);
  await using nodes = await relayed(upstream, { limits: { keepAliveTimeoutMs: 100 } });
  for (let n = 0; n < 2; n++) {
    assert.match(await exchangeRaw(nodes.port, LAST_POST), /^HTTP\/1\.1 200 /);
    await until("the session is closed", () => nodes.relay.open === 0);
  }
  // A graceful end does not count as a cut connection.
  assert.equal((await nodes.b.proxy.stats()).cutConnections, 0);
});

Deno.test("a lost session fails only requests in flight that cannot be retried", async () => {
  let asked = 0;
  const first = Promise.withResolvers<void>();
  await using upstream = new TestUpstream(async (connection) => {
    await connection.until(/\r\n\r\n/);
    if (asked++ === 1) {
      first.resolve();
      await connection.rest();
    }
    await connection.send("HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: close\r\n\r\nok");
  });
  await using nodes = await relayed(upstream);
  assert.match(await exchangeRaw(nodes.port, LAST_GET), /^HTTP\/1\.1 200 /);
  const inFlight = exchangeRaw(nodes.port, LAST_GET);
  await first.promise;
  nodes.relay.cut();
  assert.match(await inFlight, /^HTTP\/1\.1 200 [^]*ok$/);
  await until("a session is open", () => nodes.relay.open === 1);
  assert.match(await exchangeRaw(nodes.port, LAST_POST), /^HTTP\/1\.1 200 [^]*ok$/);
  assert.equal(asked, 4);
});

Deno.test("requests to an unresponsive node are retried elsewhere or fail with a status", async () => {
  let asked = 0;
  await using upstream = new TestUpstream(async (connection) => {
    for (;;) {
      await connection.until(/\r\n\r\n(hello)?/);
      if (++asked <= 2) return void await connection.rest();
      await connection.send("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok");
    }
  });
  await using nodes = await relayed(upstream, { limits: { hopSilenceMs: 2_000 } });
  await nodes.a.serve(nodes.viaRelay, nodes.b.asUpstream());
  const [get, post] = [LAST_GET, LAST_POST].map((text) => exchangeRaw(nodes.port, text));
  // A POST that has not been sent yet would rightly go to the other node.
  await until("both are in flight", () => asked >= 2);
  nodes.relay.stall();
  assert.match(await get, /^HTTP\/1\.1 200 [^]*ok$/);
  assert.match(await post, /^HTTP\/1\.1 502 /);
  assert.equal(asked, 3);
  assert.match(await exchangeRaw(nodes.port, LAST_POST), /^HTTP\/1\.1 200 [^]*ok$/);
});

Deno.test("a slow client does not block others on the same session", async () => {
  await using upstream = new TestUpstream(async (connection) => {
    const isLarge = /^GET \/large/.test(await connection.until(/\r\n\r\n/));
    const bytes = isLarge ? 64 << 20 : 2;
    await connection.send(`HTTP/1.1 200 OK\r\nContent-Length: ${bytes}\r\nConnection: close\r\n\r\n`);
    await writeAll(connection.conn, new Uint8Array(bytes).fill(0x6f));
  });
  await using nodes = await relayed(upstream);
  using slow = await RawConnection.open(nodes.port);
  await slow.send(GET.replace("/p", "/large"));
  await slow.until(/\r\n\r\n/);
  for (let n = 0; n < 20; n++) {
    assert.match(await exchangeRaw(nodes.port, LAST_GET), /^HTTP\/1\.1 200 [^]*oo$/);
  }
  assert.equal(nodes.relay.open, 1);
});

Deno.test("rule 8: streams of other nodes are limited; an evicted request tries another node", async () => {
  const gate = new Gate();
  await using upstream = new TestUpstream(gate.serve);
  await using other = new TestUpstream(echo);
  await using nodes = await relayed(upstream, { limits: { maxHopConnections: 2 } });
  await nodes.a.serve(nodes.viaRelay, { kind: "tcp", hostname: "127.0.0.1", port: other.port });
  const first = [1, 2].map(() => exchangeRaw(nodes.port, LAST_GET));
  await until("both requests wait", () => gate.waiting === 2);
  const third = exchangeRaw(nodes.port, LAST_GET);
  assert.match(await Promise.race(first), /^HTTP\/1\.1 200 [^]*GET \/p /);
  gate.release();
  assert.equal((await Promise.all([...first, third])).filter((answer) => answer.endsWith("ok")).length, 2);
  assert.equal((await nodes.b.proxy.stats()).evictedConnections, 1);
});

Deno.test("a request behind a burst that fills several new sessions gets a stream", async () => {
  const NEVER_MS = 3_600_000;
  const deadlines = new Deadlines({ sweepMs: NEVER_MS, now: () => 0 });
  using undo = new DisposableStack();
  undo.defer(() => deadlines.stop());
  const silent = {
    read: () => new Promise(() => {}),
    write: (bytes: Uint8Array) => Promise.resolve(bytes.length),
  };
  let isMember = true;
  const sessions = new HopSessions({
    dialer: { dial: () => new Promise((resolve) => setTimeout(resolve, 0, { conn: silent })) } as never,
    members: { has: () => isMember },
    limits: { ...DEFAULT_LIMITS, connectTimeoutMs: NEVER_MS },
    buffers: new BufferPool(),
    deadlines,
    closer: { end() {} },
    budget: new WindowBudget(),
    now: () => 0,
  });
  const peer = { kind: "peer", node: "b", hostname: "b", port: 1 } as const;
  const open = () => sessions.open(peer, new AbortController().signal);
  const streams = Promise.all(Array.from({ length: MAX_DIALS * MAX_STREAMS + 1 }, open));
  await assertSettles(streams, "each request gets a stream");
  isMember = false;
  sessions.closeRevoked(); // ends the sessions
});

Deno.test("a key rotation loses no request, whatever its method", async () => {
  await using upstream = new TestUpstream(echo);
  // After this time, a drained session no longer waits for the other node, which a busy machine can stall.
  await using nodes = await pair(upstream, { limits: { firstRequestGraceMs: 60_000 } });
  const { a, b } = nodes;
  const secrets = [1, 2, 3, 4, 5].map((n) => new Uint8Array(32).fill(n).toHex());
  let isOver = false, answered = 0;
  const client = async () => {
    using connection = await RawConnection.open(nodes.port);
    while (!isOver) {
      await connection.send("POST /p HTTP/1.1\r\nHost: app.test\r\nContent-Length: 5\r\n\r\nhello");
      assert.match(await connection.until(/\r\n\r\nPOST [^]*\r\n\r\nhello/), /^HTTP\/1\.1 200 /);
      answered++;
    }
  };
  const clients = Promise.all(Array.from({ length: 8 }, client));
  let old = HOP_KEY;
  for (const next of secrets) {
    const before = answered;
    await until("more requests are answered", () => answered > before + 20);
    for (const ring of [[old, next], [next, old], [next]]) {
      for (const node of [a, b]) await node.setKeys(ring);
    }
    old = next;
  }
  isOver = true;
  await clients;
  assert.deepEqual(a.stale, []);
});

/**
 * A server with the certificate and address of a node that accepts members and closes their connections at
 * once.
 */
class StandIn implements AsyncDisposable {
  /** Number of members accepted. */
  accepted = 0;
  readonly port: number;
  readonly #listener: Deno.TlsListener;
  readonly #conns: Deno.Conn[] = [];
  readonly #running: Promise<void>[] = [];

  constructor(private readonly identity: HopSettings) {
    const { certificate, bindHosts: [hostname] } = identity;
    this.#listener = Deno.listenTls({ hostname, port: 0, ...certificate, alpnProtocols: [HOP_ALPN] });
    this.port = this.#listener.addr.port;
    this.#running.push(this.#accept());
  }

  async [Symbol.asyncDispose](): Promise<void> {
    closeQuietly(this.#listener);
    this.#conns.forEach(closeQuietly);
    await Promise.all(this.#running);
  }

  async #accept(): Promise<void> {
    try {
      for await (const conn of this.#listener) {
        this.#conns.push(conn);
        this.#running.push(this.#take(conn));
      }
    } catch (error) {
      if (!(error instanceof Deno.errors.BadResource)) throw error;
    }
  }

  async #take(conn: Deno.TlsConn): Promise<void> {
    const own = this.identity, certificateOf = (node: string) => Promise.resolve(own.members[node]);
    try {
      await conn.handshake();
      if (await admitMember(conn, { own, certificateOf })) this.accepted++;
    } catch {
      // Closed by the peer or the test.
    }
    closeQuietly(conn);
  }
}

Deno.test("a node that closes each session immediately is retried a limited number of times", async () => {
  await using upstream = new TestUpstream(echo);
  await using nodes = await pair(upstream);
  await using other = new StandIn(nodes.b.identity);
  await nodes.a.serve(nodes.b.asUpstream({ port: other.port }));
  // 502 if the last session ended only after the request was written to it.
  assert.match(await exchangeRaw(nodes.port, LAST_GET), /^HTTP\/1\.1 50[23] /);
  assert.ok(other.accepted >= 1 && other.accepted <= 3, `${other.accepted}`);
});
