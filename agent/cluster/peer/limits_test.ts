import assert from "node:assert/strict";
import net from "node:net";
import { once } from "node:events";
import type { ServiceImpl } from "@connectrpc/connect";
import { createAsyncIterable } from "@connectrpc/connect/protocol";
import { BackupService, RepositoryService } from "../../../proto/gen/hypercore/v1/backup_pb.ts";
import { PeerService } from "../../../proto/gen/hypercore/v1/peer_pb.ts";
import { WorkloadService } from "../../../proto/gen/hypercore/v1/workload_pb.ts";
import { RuntimeError, type RuntimeErrorCode } from "../../../runtime/lib/errors.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { startPeer, type TestPeer, type TestPeerOptions } from "./testing.ts";
import { assertSettles } from "../../../tests/support/deadline.ts";
import { STREAM_WINDOW_BYTES } from "./server.ts";
import { WITH_GRACE } from "./session.ts";
import { until } from "../../../tests/support/until.ts";

type Peer = Partial<ServiceImpl<typeof PeerService>>;

const DATA = new Uint8Array(1024);
/** Timeout of a ping, milliseconds. */
const ANSWER_MS = 1_000;

Deno.test("connections of one node beyond the limit evict the oldest", async () => {
  const cluster = new Cluster();
  await using b = await cluster.start("b", {
    limits: { connectionsPerPeer: 2 },
    peer: { cordon: () => ({}) },
  });
  await using stack = new AsyncDisposableStack();
  const callers: TestPeer[] = [];
  for (let n = 0; n < 3; n++) {
    const caller = stack.use(await cluster.start("a"));
    callers.push(caller);
    await caller.peers.client(PeerService, "b").cordon({});
  }
  await until(
    "the first connection is evicted",
    () => b.server.connections === 2 && callers[0].peers.connections === 0,
  );
  assert.deepEqual(callers.map(({ peers }) => peers.connections), [0, 1, 1]);
  await callers[0].peers.client(PeerService, "b").cordon({});
});

Deno.test("connections beyond the limit are closed until others end", async () => {
  const cluster = new Cluster();
  await using b = await cluster.start("b", { limits: { connections: 1 }, peer: { cordon: () => ({}) } });
  await using second = await cluster.start("second");
  {
    await using first = await cluster.start("first");
    await first.peers.client(PeerService, "b").cordon({});
    await assert.rejects(
      second.peers.client(PeerService, "b").cordon({}),
      is("unavailable", /^Cannot reach node "b": /),
    );
    assert(b.seen.some((seen) => seen.kind === "refused" && seen.reason === "limit"));
  }
  await until(
    "the peer accepts a call",
    () => second.peers.client(PeerService, "b").cordon({}).then(() => true, () => false),
  );
});

Deno.test("calls beyond a connection's limit are queued", async () => {
  let now = 0, most = 0;
  const go = Promise.withResolvers<void>();
  const cluster = new Cluster();
  await using _b = await cluster.start("b", {
    limits: { streamsPerConnection: 4 },
    peer: {
      async cordon() {
        most = Math.max(most, ++now);
        await go.promise;
        now--;
        return {};
      },
    },
  });
  await using a = await cluster.start("a");
  const client = a.peers.client(PeerService, "b");
  await until("the peer's settings have arrived", () => client.fetchRequest({}).then(() => true, () => true));
  const calls = Array.from({ length: 12 }, () => client.cordon({}));
  await until("four calls are served", () => now === 4);
  go.resolve();
  await Promise.all(calls);
  assert.equal(most, 4);
});

Deno.test("requests and responses above the size limit are refused", async () => {
  const cluster = new Cluster();
  let length = 0;
  const limits = { messageBytes: 10_000 };
  await using _b = await cluster.start("b", {
    limits,
    peer: { fetchRequest: () => ({ request: { imageRef: "x".repeat(length) } }) },
  });
  await using a = await cluster.start("a", { limits: { messageBytes: 50_000 } });
  await using small = await cluster.start("small", { limits });
  const client = a.peers.client(PeerService, "b");
  length = 9_900;
  assert.equal((await client.fetchRequest({ id: "x".repeat(9_900) })).request?.imageRef.length, length);
  await assert.rejects(client.fetchRequest({ id: "x".repeat(10_001) }), is("exhausted", /10000|larger/));
  length = 10_001;
  await assert.rejects(client.fetchRequest({}), is("exhausted", /10000|larger/));
  await assert.rejects(
    small.peers.client(PeerService, "b").fetchRequest({ id: "x".repeat(10_001) }),
    is("exhausted", /10000|larger/),
  );
});

Deno.test("idle connections are closed and dialed again", async () => {
  using time = new FakeTime();
  const cluster = new Cluster();
  await using b = await cluster.start("b", {
    limits: { serverIdleMs: 150, serverPingMs: 20 },
    peer: { cordon: () => ({}) },
    async *logs() {
      yield { data: DATA };
      await time.tick(400);
      yield { data: DATA };
    },
  });
  await using patient = await cluster.start("patient");
  await patient.peers.client(PeerService, "b").cordon({});
  await until("the connections are closed", async () => {
    await time.tick(50);
    return b.server.connections === 0 && patient.peers.connections === 0;
  });
  const before = dials(patient);
  // A connection with a call stays open.
  let chunks = 0;
  for await (const _ of patient.peers.client(WorkloadService, "b").streamLogs({})) chunks++;
  assert.equal(chunks, 2);
  assert(dials(patient) > before);

  await using _c = await cluster.start("c", { peer: { cordon: () => ({}) } });
  await using hasty = await cluster.start("hasty", { limits: { clientIdleMs: 30 } });
  await hasty.peers.client(PeerService, "c").cordon({});
  await until("the connections are closed", async () => {
    await time.tick(30);
    return hasty.peers.connections === 0;
  });
  await hasty.peers.client(PeerService, "c").cordon({});
  assert.equal(dials(hasty), 2);
});

Deno.test("an unresponsive peer is detected by pings on both sides", async () => {
  using time = new FakeTime();
  const cluster = new Cluster();
  const ended = Promise.withResolvers<void>();
  await using b = await cluster.start("b", {
    limits: { serverPingMs: 100, serverPingTimeoutMs: ANSWER_MS },
    peer: { cordon: () => new Promise(() => {}) },
    logs: (signal) => dataAndSilence(signal, ended.resolve),
  });
  await using wire = await Wire.open(b.address.port);
  await using a = await cluster.start("a", {
    limits: { clientPingMs: 100, pingTimeoutMs: ANSWER_MS, callMs: 60_000 },
  });
  cluster.directory.set("b", { ...b.address, port: wire.port });
  const unary = assert.rejects(
    a.peers.client(PeerService, "b").cordon({}),
    is("unavailable", /^Cannot reach node "b": /),
  );
  const stream = assert.rejects(async () => {
    for await (const _ of a.peers.client(WorkloadService, "b").streamLogs({})) {
      wire.cut();
      await time.tick(100 + ANSWER_MS);
    }
  }, is("unavailable", /^Cannot reach node "b": /));
  await Promise.all([unary, stream, ended.promise]);
  await until("the connections are closed", () => b.server.connections === 0 && a.peers.connections === 0);
  wire.mend();
  await assert.rejects(a.peers.client(WorkloadService, "b").inspect({}), is("precondition", /inspect/));
});

Deno.test("commands, backups and moves outlast a missed ping, but not a lasting silence", async () => {
  using time = new FakeTime();
  const cluster = new Cluster();
  let served = 0, failed = 0;
  const hang = () => new Promise<never>(() => served++);
  async function* silence() {
    yield await hang();
  }
  await using b = await cluster.start("b", {
    peer: { cordon: hang },
    workloads: { execSync: hang, exec: silence, attach: silence, forwardPort: silence },
    backups: { create: hang, restore: hang },
  });
  await using wire = await Wire.open(b.address.port);
  await using a = await cluster.start("a", {
    limits: { clientPingMs: 100, pingTimeoutMs: ANSWER_MS, callMs: 60_000 },
  });
  cluster.directory.set("b", { ...b.address, port: wire.port });
  const fails = (call: Promise<unknown>) =>
    assert.rejects(call.finally(() => failed++), is("unavailable", /^Cannot reach node "b": /));
  const { execSync, exec, attach, forwardPort } = a.peers.client(WorkloadService, "b");
  const streams = [exec, attach, forwardPort].map((call) =>
    Array.fromAsync<unknown>(call(createAsyncIterable([{}])))
  );
  const { create, restore } = a.peers.client(BackupService, "b");
  const marked = a.peers.client(PeerService, "b").cordon({}, { headers: { [WITH_GRACE]: "1" } });
  const unary = [execSync({}), create({}), restore({}), marked];
  const [ordinary, ...patient] = [a.peers.client(PeerService, "b").cordon({}), ...unary, ...streams].map(
    fails,
  );
  await until("all calls are served", () => served === 8);
  wire.cut();
  await Promise.all([ordinary, time.tick(100 + ANSWER_MS)]);
  await time.tick(20_000);
  assert.equal(failed, 1);
  await Promise.all([...patient, time.tick(5_000)]);
});

Deno.test("open connections are bounded, the least recently used is closed", async () => {
  const cluster = new Cluster();
  await using stack = new AsyncDisposableStack();
  const go = Promise.withResolvers<void>();
  const peer: Peer = {
    cordon: () => ({}),
    evict: async () => {
      await go.promise;
      return {};
    },
  };
  for (const nodeId of ["x", "y", "z"]) stack.use(await cluster.start(nodeId, { peer }));
  await using a = await cluster.start("a", { limits: { openPeers: 2 } });
  const to = (nodeId: string) => a.peers.client(PeerService, nodeId);
  await to("x").cordon({});
  await to("y").cordon({});
  await to("x").cordon({});
  await to("z").cordon({}); // evicts y
  await to("x").cordon({});
  assert.equal(a.peers.connections, 2);
  assert.equal(dials(a), 3);
  const busy = [to("x").evict({}), to("z").evict({})];
  await assert.rejects(
    to("y").cordon({}),
    is(
      "exhausted",
      /^Cannot reach node "y": this node is already calling 2 other nodes, which is the limit$/,
    ),
  );
  go.resolve();
  await Promise.all(busy);
  // The stream of a call ends shortly after its response.
  await until("the peer accepts a call", () => to("y").cordon({}).then(() => true, () => false));
});

Deno.test("connections of a removed key are closed without failing calls", async () => {
  const cluster = new Cluster();
  const ended = Promise.withResolvers<void>();
  await using b = await cluster.start("b", {
    limits: { serverPingMs: 20 },
    peer: { cordon: () => ({}) },
    logs: (signal) => dataAndSilence(signal, ended.resolve),
  });
  await using a = await cluster.start("a");
  const [first, second] = [a.clusterKeys[0], new Uint8Array(32).fill(2)];
  const third = new Uint8Array(32).fill(4);
  const client = a.peers.client(PeerService, "b");
  const set = (peer: TestPeer, keys: Uint8Array[]) => peer.clusterKeys.splice(0, Infinity, ...keys);
  await client.cordon({});
  set(b, [first, second]);
  await client.cordon({});
  set(a, [first, second]);
  set(b, [second, first]);
  await client.cordon({});
  assert.equal(dials(a), 1);
  const stream = assert.rejects(async () => {
    for await (const _ of a.peers.client(WorkloadService, "b").streamLogs({})) {
      set(a, [second, first]);
      await client.cordon({});
      assert.equal(dials(a), 2);
      set(b, [second]);
      await client.cordon({});
    }
  }, is("unavailable", /^Cannot reach node "b": /));
  await Promise.all([stream, ended.promise]);
  set(a, [second]);
  await client.cordon({});
  assert.equal(dials(a), 2);
  set(a, [second, third]);
  set(b, [third, second]);
  await client.cordon({});
  set(a, [third, second]);
  set(b, [third]);
  await client.cordon({});
  assert.equal(dials(a), 3, "b has dropped the key that a still holds");
  set(a, [third]);
  await client.cordon({});
  assert.equal(dials(a), 3, "the key that this connection was proved by still counts");
  set(b, [new Uint8Array(32).fill(3)]);
  await assert.rejects(client.cordon({}), is("unavailable", /^Cannot reach node "b": /));
  await assert.rejects(client.cordon({}), is("unavailable", /the two nodes hold different cluster keys$/));
});

Deno.test("a stopping node drains its calls", async () => {
  const cluster = new Cluster();
  const entered = Promise.withResolvers<void>(), go = Promise.withResolvers<void>();
  const b = await cluster.start("b", {
    limits: { drainMs: 60_000 },
    peer: {
      cordon: async () => {
        entered.resolve();
        await go.promise;
        return {};
      },
    },
  });
  await using a = await cluster.start("a");
  const call = a.peers.client(PeerService, "b").cordon({});
  await entered.promise;
  const stopped = b.server[Symbol.asyncDispose]();
  // The new call is refused while the other one completes.
  await assert.rejects(
    a.peers.client(PeerService, "b").cordon({}),
    is("unavailable", /^Cannot reach node "b": /),
  );
  go.resolve();
  await call;
  await stopped;
  await b[Symbol.asyncDispose]();
});

Deno.test("an upload that fails before it is read leaves no call open", async () => {
  const cluster = new Cluster();
  const data = new Uint8Array(STREAM_WINDOW_BYTES / 16);
  let sentBytes = 0;
  await using b = await cluster.start("b", {
    peer: { cordon: () => ({}) },
    stores: {
      async writeFile(parts) {
        await parts[Symbol.asyncIterator]().next();
        await until("unread data is waiting", () => sentBytes > STREAM_WINDOW_BYTES * 0.75);
        // Its response follows that data on the same connection.
        await a.peers.client(PeerService, "b").cordon({});
        throw new RuntimeError("exhausted", "the disk is full");
      },
    },
  });
  await using a = await cluster.start("a");
  async function* parts() {
    for (;; sentBytes += data.length) yield { data };
  }
  await assert.rejects(
    a.peers.client(RepositoryService, "b").writeFile(parts()),
    is("exhausted", /disk is full/),
  );
  await assertSettles(b.server[Symbol.asyncDispose](), "the node stops");
});

interface NodeOptions extends Pick<TestPeerOptions, "limits"> {
  peer?: Peer;
  workloads?: Partial<ServiceImpl<typeof WorkloadService>>;
  backups?: Partial<ServiceImpl<typeof BackupService>>;
  stores?: Partial<ServiceImpl<typeof RepositoryService>>;
  logs?: (signal: AbortSignal) => AsyncGenerator<{ data: Uint8Array }>;
}

/** Sends data and then waits; calls `ended` when the stream ends for any reason. */
async function* dataAndSilence(signal: AbortSignal, ended: () => void) {
  try {
    yield { data: DATA };
    if (signal.aborted) return;
    await new Promise<void>((resolve) => signal.addEventListener("abort", () => resolve()));
  } finally {
    ended();
  }
}

/** Nodes that know each other's addresses. */
class Cluster {
  readonly directory: NonNullable<TestPeerOptions["directory"]> = new Map();

  start(
    nodeId: string,
    { peer = {}, workloads = {}, backups = {}, stores = {}, logs, limits }: NodeOptions = {},
  ): Promise<TestPeer> {
    return startPeer({
      nodeId,
      limits,
      directory: this.directory,
      routes(router) {
        router.service(PeerService, peer);
        router.service(BackupService, backups);
        router.service(RepositoryService, stores);
        router.service(WorkloadService, logs ? { streamLogs: (_, { signal }) => logs(signal) } : workloads);
      },
    });
  }
}

/** A TCP proxy between two nodes, which silently drops all data while it is cut. */
class Wire {
  readonly #server = net.createServer((near) => this.#join(near));
  readonly #sockets = new Set<net.Socket>();
  #isCut = false;

  private constructor(private readonly target: number) {}

  static async open(target: number): Promise<Wire> {
    const wire = new Wire(target);
    wire.#server.listen(0, "127.0.0.1");
    await once(wire.#server, "listening");
    return wire;
  }

  get port(): number {
    return (this.#server.address() as net.AddressInfo).port;
  }

  cut(): void {
    this.#isCut = true;
  }

  mend(): void {
    this.#isCut = false;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    const closed = once(this.#server, "close");
    this.#server.close();
    for (const socket of this.#sockets) socket.destroy();
    await closed;
  }

  #join(near: net.Socket): void {
    const far = net.connect(this.target, "127.0.0.1");
    for (const [from, to] of [[near, far], [far, near]]) {
      this.#sockets.add(from);
      from.on("error", () => {});
      from.on("data", (data) => this.#isCut || to.write(data));
      from.once("close", () => {
        this.#sockets.delete(from);
        if (!this.#isCut) to.destroy();
      });
    }
  }
}

function dials({ seen }: TestPeer): number {
  return seen.filter(({ kind }) => kind === "dialled").length;
}

function is(code: RuntimeErrorCode, message: RegExp) {
  return (error: unknown) => {
    assert(error instanceof RuntimeError, String(error));
    assert.equal(error.code, code, error.message);
    assert.match(error.message, message);
    return true;
  };
}
