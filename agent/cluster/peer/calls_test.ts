import assert from "node:assert/strict";
import type { ConnectRouter, ServiceImpl } from "@connectrpc/connect";
import { ClusterService } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { ImageService } from "../../../proto/gen/hypercore/v1/image_pb.ts";
import { PeerService } from "../../../proto/gen/hypercore/v1/peer_pb.ts";
import { WorkloadService } from "../../../proto/gen/hypercore/v1/workload_pb.ts";
import { tagOf } from "../../../runtime/lib/error_tags.ts";
import { cannot, RuntimeError, type RuntimeErrorCode } from "../../../runtime/lib/errors.ts";
import { ExecStartError } from "../../../runtime/io/exec_error.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { freePort } from "../../../tests/support/free_port.ts";
import { callerOf } from "./caller.ts";
import { makePeerCertificate, startPeer, type TestPeer, type TestPeerOptions } from "./testing.ts";
import { until } from "../../../tests/support/until.ts";

const MIB = 1 << 20;
const CHUNK = new Uint8Array(64 << 10).fill(0x5a);

Deno.test("two nodes call each other with authenticated ids", async () => {
  const directory = new Map();
  const callers: Record<string, string> = {};
  const routes = (nodeId: string) => (router: ConnectRouter) => {
    router.service(PeerService, {
      cordon(_request, context) {
        const { nodeId: caller, host } = callerOf(context);
        callers[nodeId] = `${caller} ${host}`;
        return {};
      },
    });
  };
  await using a = await startPeer({ nodeId: "a", directory, routes: routes("a") });
  await using b = await startPeer({ nodeId: "b", directory, routes: routes("b") });
  await Promise.all([
    a.peers.client(PeerService, "b").cordon({ cordoned: true }),
    b.peers.client(PeerService, "a").cordon({ cordoned: true }),
  ]);
  assert.deepEqual(callers, { a: "b 127.0.0.1", b: "a 127.0.0.1" });
  // The connection is kept for the next call.
  await a.peers.client(PeerService, "b").cordon({ cordoned: true });
  assert.equal(a.peers.connections, 1);
  assert.equal(b.server.connections, 1);
});

Deno.test("concurrent first calls share one connection", async () => {
  await using pair = await startPair({ peer: { cordon: () => ({}) } });
  const client = pair.a.peers.client(PeerService, "b");
  await Promise.all(Array.from({ length: 100 }, () => client.cordon({})));
  assert.equal(pair.b.server.connections, 1);
  assert.equal(pair.b.seen.filter(({ kind }) => kind === "accepted").length, 1);
});

Deno.test("a 64 MiB download respects backpressure", async () => {
  const total = 64 * MIB;
  let sent = 0;
  await using pair = await startPair({
    workload: {
      async *streamLogs() {
        while (sent < total) {
          sent += CHUNK.length;
          yield { data: CHUNK };
        }
      },
    },
  });
  let received = 0, ahead = 0;
  for await (const { data } of pair.a.peers.client(WorkloadService, "b").streamLogs({ id: "x" })) {
    received += data.length;
    ahead = Math.max(ahead, sent - received);
    if (received % (8 * MIB) === 0) await new Promise((resolve) => setTimeout(resolve, 20));
  }
  assert.equal(received, total);
  assert(ahead < 16 * MIB, `the sender was ${ahead} bytes ahead`);
});

Deno.test("a 64 MiB upload respects backpressure", async () => {
  const total = 64 * MIB;
  let sent = 0, received = 0, ahead = 0;
  await using pair = await startPair({
    image: {
      async load(requests) {
        for await (const { data } of requests) {
          received += data.length;
          ahead = Math.max(ahead, sent - received);
          if (received % (8 * MIB) === 0) await new Promise((resolve) => setTimeout(resolve, 20));
        }
        return { images: [] };
      },
    },
  });
  await pair.a.peers.client(ImageService, "b").load(
    async function* () {
      while (sent < total) {
        sent += CHUNK.length;
        yield await Promise.resolve({ data: CHUNK });
      }
    }(),
    { timeoutMs: 0 },
  );
  assert.equal(received, total);
  assert(ahead < 16 * MIB, `the sender was ${ahead} bytes ahead`);
});

Deno.test("a bidirectional stream works between nodes", async () => {
  await using pair = await startPair({
    workload: {
      async *exec(requests) {
        for await (const { request } of requests) {
          if (request.case === "stdin") yield { response: { case: "stdout", value: request.value } };
          if (request.case === "detach") return;
        }
      },
    },
  });
  // Each input is sent after the response to the previous one.
  const turns = Array.from({ length: 6 }, () => Promise.withResolvers<void>());
  const sent = async function* () {
    for (const [turn, { promise }] of turns.entries()) {
      await promise;
      yield turn < 5
        ? { request: { case: "stdin" as const, value: Uint8Array.of(turn) } }
        : { request: { case: "detach" as const, value: true } };
    }
  };
  const answers: number[] = [];
  turns[0].resolve();
  for await (const { response } of pair.a.peers.client(WorkloadService, "b").exec(sent())) {
    assert(response.case === "stdout");
    answers.push(response.value[0]);
    turns[answers.length].resolve();
  }
  assert.deepEqual(answers, [0, 1, 2, 3, 4]);
});

Deno.test("a call that still sends gets the whole response of a node that has stopped reading", async () => {
  const [answered, refused] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
  await using pair = await startPair({
    peer: { cordon: () => ({}) },
    workload: {
      async *exec() {
        yield {};
        await answered.promise;
        yield {};
        throw cannot("write", "exhausted", "the disk is full");
      },
    },
  });
  const roundTrips = async () => {
    for (let i = 0; i < 5; i++) await pair.a.peers.client(PeerService, "b").cordon({});
  };
  async function* requests() {
    yield {};
    await refused.promise;
    yield {};
  }
  await assert.rejects(async () => {
    for await (const _ of pair.a.peers.client(WorkloadService, "b").exec(requests())) {
      // The rest of the response arrives, and then the call sends again, before it reads on.
      for (const { resolve } of [answered, refused]) await Promise.try(resolve).then(roundTrips);
    }
  }, { code: "exhausted" });
});

Deno.test("cancelling a stream ends it on the other node", async () => {
  const ended = Promise.withResolvers<void>();
  await using pair = await startPair({
    workload: {
      streamLogs: (_request, { signal }) => chunkAndSilence(signal, ended.resolve),
    },
  });
  const leave = new AbortController();
  const logs = pair.a.peers.client(WorkloadService, "b").streamLogs({ id: "x" }, { signal: leave.signal });
  await assert.rejects(async () => {
    for await (const _ of logs) leave.abort();
  }, is("canceled", /^Cannot stream logs on node "b": canceled$/));
  await ended.promise;
});

Deno.test("the deadline of a unary call reaches the other node", async () => {
  using time = new FakeTime();
  let [begun, ended] = [0, 0];
  await using pair = await startPair({
    limits: { callMs: 150 },
    peer: {
      cordon: (_request, { signal }) => {
        begun++;
        return new Promise((_resolve, reject) =>
          signal.addEventListener("abort", () => {
            ended++;
            reject(signal.reason);
          })
        );
      },
    },
  });
  const client = pair.a.peers.client(PeerService, "b");
  const late = is("timeout", /^Cannot cordon on node "b": it did not respond in time$/);
  for (const options of [{}, { timeoutMs: 50 }]) {
    const before = begun;
    const refused = assert.rejects(client.cordon({}, options), late);
    await until("the call arrives", () => begun > before);
    await time.tick(options.timeoutMs ?? 150);
    await refused;
    await until("all calls have ended", () => ended === begun);
  }
});

Deno.test("errors of a remote handler are rethrown by the call", async () => {
  const thrown: Error[] = [
    cannot('find workload "web"', "not-found", "no such workload"),
    cannot("open more log streams", "exhausted", "64 are open already"),
    cannot("ask containerd", "unavailable", "it does not answer"),
    cannot("run it", "denied", "forbidden"),
    cannot("use it", "not-found", "in any words", { tag: "other-platform" }),
    new ExecStartError("executable file not found", 127, { action: 'exec "x" in "y"' }),
  ];
  await using pair = await startPair({
    peer: {
      cordon: () => {
        throw thrown[0];
      },
    },
  });
  const client = pair.a.peers.client(PeerService, "b");
  while (thrown.length > 0) {
    const error = await client.cordon({}).then(() => assert.fail("it did not throw"), (error) => error);
    assert(error instanceof RuntimeError);
    assert.equal(error.code, (thrown[0] as RuntimeError).code);
    assert.equal(error.message, thrown[0].message);
    assert.equal(tagOf(error), tagOf(thrown[0]));
    assert.equal(
      error instanceof ExecStartError && error.exitCode,
      thrown[0] instanceof ExecStartError && 127,
    );
    thrown.shift();
  }
  // A method that the node does not serve, and an internal error, whose text is not sent to the
  // caller.
  await assert.rejects(
    client.fetchRequest({ id: "x" }),
    is("precondition", /^Cannot fetch request on node "b": /),
  );
  await assert.rejects(
    pair.a.peers.client(ClusterService, "b").list({}),
    is("precondition", /^Cannot list on /),
  );
  thrown.push(new TypeError("secret"));
  await assert.rejects(
    client.cordon({}),
    is("failed", /^Cannot handle the request: internal error, see the agent's log$/),
  );
});

Deno.test("a call after a node's restart reconnects", async () => {
  const directory = new Map();
  const certificate = await makePeerCertificate();
  const routes = (router: ConnectRouter) => router.service(PeerService, { cordon: () => ({}) });
  await using a = await startPeer({ nodeId: "a", directory });
  const client = a.peers.client(PeerService, "b");
  await assert.rejects(
    client.cordon({}),
    is("unavailable", /^Cannot reach node "b": it is not a member of this cluster$/),
  );
  const port = freePort();
  const first = await startPeer({ nodeId: "b", directory, routes, certificate, port });
  await client.cordon({});
  await first[Symbol.asyncDispose]();
  await until("the connection is closed", () => a.peers.connections === 0);
  directory.set("c", { ...directory.get("b"), name: "n3" });
  for (const [nodeId, name] of [["b", "b"], ["c", "n3"]]) {
    // Retried because a process that is being started may hold a closed socket for a moment.
    await until("the node is reachable again", async () => {
      const error = await a.peers.client(PeerService, nodeId).cordon({}).catch((error) => error);
      is("unavailable", new RegExp(`^Cannot reach node "${name}": `))(error);
      return error.message.endsWith(": connection refused");
    });
  }
  {
    await using _second = await startedOnceFree({ nodeId: "b", directory, routes, certificate, port });
    await client.cordon({});
    assert.equal(a.peers.connections, 1);
  }
  // The node restarts with another certificate, so the open connection must not be used.
  await using _third = await startPeer({ nodeId: "b", directory, routes });
  await client.cordon({});
  directory.delete("b");
  a.peers.refresh();
  assert.equal(a.peers.connections, 0);
  await assert.rejects(client.cordon({}), is("unavailable", /not a member/));
});

Deno.test("calls in flight fail as unavailable when a node stops", async () => {
  const entered = Promise.withResolvers<void>();
  const pair = await startPair({
    peer: {
      cordon: () => {
        entered.resolve();
        return new Promise(() => {});
      },
    },
    workload: {
      async *streamLogs() {
        yield { data: CHUNK };
        await new Promise(() => {});
      },
    },
  });
  const gone = is("unavailable", /^Cannot reach node "b": /);
  const unary = assert.rejects(pair.a.peers.client(PeerService, "b").cordon({}), gone);
  const stream = assert.rejects(async () => {
    for await (const _ of pair.a.peers.client(WorkloadService, "b").streamLogs({})) {
      await entered.promise;
      pair.b[Symbol.asyncDispose]();
    }
  }, gone);
  await Promise.all([unary, stream]);
  await pair[Symbol.asyncDispose]();
});

Deno.test("a key rotation fails no call", async () => {
  const [old, fresh] = [1, 2].map((byte) => new Uint8Array(32).fill(byte));
  const release = Promise.withResolvers<void>();
  await using pair = await startPair({
    peer: { cordon: () => ({}) },
    workload: {
      async *streamLogs() {
        yield { data: CHUNK };
        await release.promise;
        yield { data: CHUNK };
      },
    },
  });
  const { a, b } = pair;
  for (const { clusterKeys } of [a, b]) clusterKeys.splice(0, 1, old);
  await a.peers.client(PeerService, "b").cordon({});
  for (const { clusterKeys } of [a, b]) clusterKeys.unshift(fresh);
  let received = 0;
  for await (const { data } of a.peers.client(WorkloadService, "b").streamLogs({})) {
    received += data.length;
    // The called node removes the old key first, which can also happen in a cluster.
    for (const { clusterKeys } of [b, a]) {
      clusterKeys.length = 1;
      await a.peers.client(PeerService, "b").cordon({});
    }
    release.resolve();
  }
  assert.equal(received, 2 * CHUNK.length);
  assert.equal(a.seen.filter(({ kind }) => kind === "dialled").length, 2);
});

Deno.test("a stopped client leaves no connections", async () => {
  const ended = Promise.withResolvers<void>();
  await using pair = await startPair({
    workload: {
      streamLogs: (_request, { signal }) => chunkAndSilence(signal, ended.resolve),
    },
  });
  const client = pair.a.peers.client(WorkloadService, "b");
  await assert.rejects(async () => {
    for await (const _ of client.streamLogs({})) await pair.a.peers[Symbol.asyncDispose]();
  }, is("unavailable", /^Cannot reach node "b": this node is shutting down$/));
  await ended.promise;
  while (pair.b.server.connections > 0) await new Promise((resolve) => setTimeout(resolve, 1));
  await assert.rejects(async () => {
    for await (const _ of client.streamLogs({})) assert.fail();
  }, is("unavailable", /^Cannot reach node "b": this node is shutting down$/));
});

interface PairOptions {
  peer?: Partial<ServiceImpl<typeof PeerService>>;
  workload?: Partial<ServiceImpl<typeof WorkloadService>>;
  image?: Partial<ServiceImpl<typeof ImageService>>;
  limits?: Parameters<typeof startPeer>[0]["limits"];
}

/** Starts node "a", the client, and node "b", the server. */
async function startPair(
  { peer, workload, image, limits }: PairOptions,
): Promise<{ a: TestPeer; b: TestPeer } & AsyncDisposable> {
  const directory = new Map();
  const routes = (router: ConnectRouter) => {
    if (peer) router.service(PeerService, peer);
    if (workload) router.service(WorkloadService, workload);
    if (image) router.service(ImageService, image);
  };
  await using stack = new AsyncDisposableStack();
  const b = stack.use(await startPeer({ nodeId: "b", directory, routes, limits }));
  const a = stack.use(await startPeer({ nodeId: "a", directory, limits }));
  const owned = stack.move();
  return { a, b, [Symbol.asyncDispose]: () => owned.disposeAsync() };
}

/**
 * Starts a node on a port that was just closed, retrying because a process that is being started may hold it
 * for a moment.
 */
async function startedOnceFree(options: TestPeerOptions): Promise<TestPeer> {
  for (;;) {
    try {
      return await startPeer(options);
    } catch (error) {
      if (!/EADDRINUSE|address in use/i.test(String(error))) throw error;
      await new Promise((resolve) => setTimeout(resolve, 1));
    }
  }
}

/** Sends a chunk and then waits; calls `ended` when the stream ends for any reason. */
async function* chunkAndSilence(signal: AbortSignal, ended: () => void) {
  try {
    yield { data: CHUNK };
    if (signal.aborted) return;
    await new Promise<void>((resolve) => signal.addEventListener("abort", () => resolve()));
  } finally {
    ended();
  }
}

function is(code: RuntimeErrorCode, message: RegExp) {
  return (error: unknown) => {
    assert(error instanceof RuntimeError, String(error));
    assert.equal(error.code, code, error.message);
    assert.match(error.message, message);
    return true;
  };
}
