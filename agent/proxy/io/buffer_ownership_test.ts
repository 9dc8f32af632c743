import assert from "node:assert/strict";
import { fake } from "../../../tests/support/fake.ts";
import type { WorkerContext } from "../context.ts";
import { HopDialer } from "../hop/dialer.ts";
import { HopMembers } from "../hop/members.ts";
import { WindowBudget } from "../hop/mux/windows.ts";
import { HopSessions } from "../hop/sessions.ts";
import { Http1Connection } from "../http1/connection.ts";
import { DEFAULT_LIMITS } from "../limits.ts";
import { RouteTable } from "../routing/route_table.ts";
import { StaleRoutes } from "../routing/stale_routes.ts";
import { WaitingRequests } from "../routing/waiting.ts";
import { FairPool } from "./fair_pool.ts";
import { Clients } from "../rules/clients.ts";
import { PasswordChecks } from "../rules/password_checks.ts";
import { LocalWorkloads } from "../sleep/local_workloads.ts";
import { Counters } from "../telemetry/counters.ts";
import { Notices } from "../telemetry/notices.ts";
import { Sites } from "../tls/sites.ts";
import { UpstreamConnection, UpstreamPool } from "../upstream/pool.ts";
import { BufferPool } from "./buffers.ts";
import { Closer } from "./closer.ts";
import { Deadlines } from "./deadlines.ts";
import { Source } from "./source.ts";

/** Tracks the owner of each buffer, and overwrites returned buffers to expose later use. */
class WatchedPool extends BufferPool {
  readonly #owned = new Set<Uint8Array>();

  override takeSmall(): Uint8Array<ArrayBuffer> {
    return this.#take(super.takeSmall());
  }

  override takeLarge(): Uint8Array<ArrayBuffer> {
    return this.#take(super.takeLarge());
  }

  override give(buffer: Uint8Array<ArrayBuffer>): void {
    assert.ok(this.#owned.delete(buffer), "a buffer is given back by one who does not own it");
    buffer.fill(0xee);
    super.give(buffer);
  }

  #take(buffer: Uint8Array<ArrayBuffer>): Uint8Array<ArrayBuffer> {
    this.#owned.add(buffer);
    return buffer;
  }
}

/**
 * One end of a connection. Reads and writes are pending until the test completes them, and reject on close,
 * as Deno's do.
 */
class FakeConn {
  written = "";
  readonly #reads: { into: Uint8Array; result: PromiseWithResolvers<number | null> }[] = [];
  readonly #writes: PromiseWithResolvers<number>[] = [];
  #arrived: (string | Error)[] = [];
  /** Whether writes stay pending until released. */
  holdsWrites = false;
  isClosed = false;

  read(into: Uint8Array): Promise<number | null> {
    const result = Promise.withResolvers<number | null>();
    this.#reads.push({ into, result });
    this.#serve();
    return result.promise;
  }

  write(bytes: Uint8Array): Promise<number> {
    if (this.isClosed) return Promise.reject(new Deno.errors.BadResource("closed"));
    const result = Promise.withResolvers<number>();
    this.written += new TextDecoder("latin1").decode(bytes);
    if (this.holdsWrites) this.#writes.push(result);
    else result.resolve(bytes.length);
    return result.promise;
  }

  closeWrite(): Promise<void> {
    return this.isClosed ? Promise.reject(new Deno.errors.BadResource("closed")) : Promise.resolve();
  }

  close(): void {
    this.isClosed = true;
    for (const write of this.#writes) write.reject(new Deno.errors.Interrupted("closed"));
    this.#serve();
  }

  arrives(what: string | Error): void {
    this.#arrived.push(what);
    this.#serve();
  }

  #serve(): void {
    while (this.#reads.length > 0 && (this.isClosed || this.#arrived.length > 0)) {
      const { into, result } = this.#reads.shift()!;
      if (this.isClosed) {
        result.reject(new Deno.errors.BadResource("closed"));
        continue;
      }
      const what = this.#arrived.shift()!;
      if (what instanceof Error) {
        result.reject(what);
        continue;
      }
      const bytes = Uint8Array.from(what, (char) => char.charCodeAt(0));
      into.set(bytes);
      result.resolve(bytes.length);
    }
  }
}

interface Relay extends Disposable {
  client: FakeConn;
  upstream: FakeConn;
  ended: Promise<void>;
}

/** Creates a client connection and the upstream connection of its requests. */
function relay(): Relay {
  const buffers = new WatchedPool();
  const limits = DEFAULT_LIMITS;
  const now = () => 0;
  const deadlines = new Deadlines({ sweepMs: 1_000_000, now });
  const workloads = new LocalWorkloads({ limits, now, onRequest: () => {} });
  const client = new FakeConn(), upstream = new FakeConn();
  class FakeUpstreams extends UpstreamPool {
    override connect(): Promise<UpstreamConnection> {
      const target = { idle: [], slots: new FairPool(1), retired: false, workload: workloads.of("a") };
      const conn = fake<Deno.Conn>(upstream);
      return Promise.resolve(new UpstreamConnection(conn, target, this, buffers));
    }
  }
  const counters = new Counters();
  const closer = new Closer({ deadlines, limits, counters });
  const members = new HopMembers(), dialer = new HopDialer(members, closer), budget = new WindowBudget();
  const hops = new HopSessions({ dialer, members, limits, buffers, deadlines, closer, budget, now });
  const context: WorkerContext = {
    limits,
    buffers,
    deadlines,
    counters,
    notices: new Notices({ counters, now, post: ({ fields }) => assert.fail(String(fields.stack)) }),
    closer,
    upstreams: new FakeUpstreams({ limits, buffers, deadlines, hops, workloads }),
    workloads,
    stale: new StaleRoutes({ now, report: () => {} }),
    waiting: new WaitingRequests(limits, counters),
    total: new FairPool(1),
    streams: new FairPool(1),
    routes: new RouteTable([{
      id: "app",
      aliases: [],
      hostPort: 80,
      upstream: { kind: "tcp", hostname: "a", port: 1 },
    }]),
    sites: new Sites({ domains: [] }, { plainPorts: [80], httpsPort: 443 }),
    now,
    isTrustedProxy: () => false,
    clients: new Clients([]),
    passwords: new PasswordChecks(() => Promise.resolve(false)),
  };
  const conn = fake<Deno.Conn>(client);
  const connection = new Http1Connection(conn, new Source(conn, buffers), {
    context,
    client: { address: "127.0.0.1", hostPort: 80, secure: true },
  });
  return { client, upstream, ended: connection.run(), [Symbol.dispose]: () => deadlines.stop() };
}

async function turns(count: number): Promise<void> {
  for (let turn = 0; turn < count; turn++) await undefined;
}

/** Resolves once all pending promises that can settle have settled. */
function settled(): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve));
}

const GET = "GET / HTTP/1.1\r\nHost: app\r\n\r\n";
const GONE = new Deno.errors.UnexpectedEof("gone");

for (let delay = 0; delay < 16; delay++) {
  Deno.test(`no buffer has two owners if a client disconnects ${delay} turns after the head`, async () => {
    using relayed = relay();
    const { client, upstream, ended } = relayed;
    client.arrives(GET);
    await settled();
    upstream.arrives("HTTP/1.1 200 OK\r\nX-A: 1\r\nContent-Length: 3\r\n\r\nabc");
    await turns(delay);
    client.arrives(GONE);
    await ended;
    await settled();
    assert.match(client.written, /^$|^HTTP\/1\.1 200 OK\r\nX-A: 1\r\nContent-Length: 3\r\n\r\nabc$/);
  });
}

Deno.test("buffers with a pending write to a disconnected client are not reused", async () => {
  using relayed = relay();
  const { client, upstream, ended } = relayed;
  client.arrives(GET);
  await settled();
  client.holdsWrites = true;
  upstream.arrives(`HTTP/1.1 200 OK\r\nContent-Length: 100000\r\n\r\n${"x".repeat(20_000)}`);
  await settled();
  client.arrives(GONE);
  await ended;
  await settled();
  assert.equal(upstream.isClosed, true);
});

Deno.test("buffers with a pending write to a workload are not reused after a disconnect", async () => {
  using relayed = relay();
  const { client, upstream, ended } = relayed;
  upstream.holdsWrites = true;
  client.arrives(`POST / HTTP/1.1\r\nHost: app\r\nContent-Length: 100000\r\n\r\n${"x".repeat(20_000)}`);
  await settled();
  upstream.arrives("HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nabc");
  await settled();
  client.close();
  upstream.close();
  await ended;
  await settled();
});
