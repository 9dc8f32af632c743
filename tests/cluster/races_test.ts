import assert from "node:assert/strict";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import { VmSpawnRequestSchema } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { ClusterAdminService, type MoveEvent } from "../../proto/gen/hypercore/v1/cluster_pb.ts";
import { until } from "../support/until.ts";
import { callContext, startNodes, type TestNode } from "./nodes.ts";

const { signal } = new AbortController();

function spawn({ running }: TestNode, fields: MessageInitShape<typeof VmSpawnRequestSchema>) {
  const request = create(VmSpawnRequestSchema, { imageRef: "web:1", memory: 64, ...fields });
  return running.calls.spawn(request);
}

/** Formats the steps of a move or a drain. */
async function steps(events: unknown): Promise<string[]> {
  const seen: string[] = [];
  for await (const { step, node, detail } of events as AsyncIterable<MoveEvent>) {
    seen.push(`${step} ${detail || node}`);
  }
  return seen;
}

function move({ running }: TestNode, id: string, to: string): Promise<string[]> {
  return steps(
    running.methods(ClusterAdminService).move({ id, to, minUptimeMs: 0 } as never, callContext(signal)),
  );
}

/** Blocks all starts on a node until they are released; `begun` resolves with the first. */
function holdStarts({ engine }: TestNode) {
  const [begun, released] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
  engine.onStep = () => {
    begun.resolve();
    return released.promise;
  };
  return {
    begun: begun.promise,
    release() {
      engine.onStep = undefined;
      released.resolve();
    },
  };
}

Deno.test("rule 6f: concurrent operations through different nodes are serialized", async (t) => {
  await using cluster = await startNodes(["n1", "n2", "n3", "n4"]);
  const { nodes } = cluster;
  const [n1, n2, n3, n4] = nodes;
  /** Returns the names of the nodes with a container of this id. */
  const instances = async (id: string) => {
    const lists = await Promise.all(nodes.map(({ engine }) => engine.list()));
    return nodes.filter((_, i) => lists[i].some((each) => each.id === id)).map(({ name }) => name);
  };
  const total = async () => (await Promise.all(nodes.map(({ engine }) => engine.list()))).flat().length;
  const knownOn = (id: string, node: string) =>
    until(
      `all know that ${id} is on ${node}`,
      () => nodes.every(({ running: { cluster } }) => cluster.view.spawned(id)?.node === node),
    );

  await t.step("a mover with an outdated view does not end the last instance", async () => {
    const { id } = await spawn(n1, { node: "n1" });
    await knownOn(id, "n1");
    const { core } = n3.running.cluster, find = core.find, outdated = core.find(id);
    const request = { id, to: "n2", minUptimeMs: 0 } as never;
    for await (const { step } of n3.running.methods(ClusterAdminService).move(request, callContext(signal))) {
      if (step !== "started") continue;
      core.find = () => outdated;
      await until("n1 has ended its duplicate", async () => !(await instances(id)).includes("n1"));
      break;
    }
    core.find = find;
    assert.deepEqual(await instances(id), ["n2"]);
    await n2.running.calls.stop(id);
  });

  await t.step("a name spawned concurrently through two nodes is assigned once", async () => {
    for (let i = 0; i < 10; i++) {
      const name = `web-${i}`;
      const results = await Promise.allSettled([n1, n2, n3].map((node) => spawn(node, { name })));
      const [made, ...more] = results.flatMap((result) => result.status === "fulfilled" ? result.value : []);
      assert.equal(more.length, 0);
      // The suffix appears if the first spawn is slow. The next step checks both cases.
      const refusal = new RegExp(`the name "${name}" belongs to ${made.id}(, which is being started)?$`);
      for (const result of results) {
        if (result.status === "rejected") assert.match(result.reason.message, refusal);
      }
      await knownOn(made.id, made.node);
      await n4.running.calls.stop(made.id);
    }
    assert.equal(await total(), 0);
  });

  await t.step("a refusal of a name states whether its owner is still being started", async () => {
    const refusal = 'Cannot admit the workload: the name "slow" belongs to';
    // Simulates a spawn that has locked the name, but whose workload is not in the state of any node yet.
    const lock = await n1.running.placement.locks.take("name/slow", "0123456789ab");
    assert(lock.kind === "granted");
    await assert.rejects(spawn(n2, { name: "slow" }), {
      message: `${refusal} 0123456789ab, which is being started`,
    }).finally(() => lock.release());
    const { id, node } = await spawn(n1, { name: "slow" });
    await knownOn(id, node);
    await assert.rejects(spawn(n2, { name: "slow" }), { message: `${refusal} ${id}` });
    await n4.running.calls.stop(id);
  });

  await t.step("a request id sent concurrently to three nodes starts one workload", async () => {
    for (let i = 0; i < 10; i++) {
      const sent = { requestId: `order ${i}`, name: `order-${i}` };
      const answers = await Promise.all([n1, n2, n3].map((node) => spawn(node, sent)));
      const [{ id, node }] = answers;
      for (const answer of answers) assert.deepEqual([answer.id, answer.node], [id, node]);
      assert.deepEqual(await instances(id), [node]);
      await knownOn(id, node);
      await n4.running.calls.stop(id);
    }
  });

  await t.step("of two concurrent moves the second is rejected", async () => {
    const { id } = await spawn(n1, { node: "n1" });
    await knownOn(id, "n1");
    const held = holdStarts(n2);
    const first = move(n3, id, "n2");
    await held.begun;
    for (const node of nodes) {
      await assert.rejects(move(node, id, "n4"), {
        message: `Cannot move workload "${id}": it is being moved to n2 already`,
      });
    }
    held.release();
    assert.equal((await first).at(-1), "moved n2");
    await until("n4 knows it", () => n4.running.cluster.view.spawned(id) !== undefined);
    // A node that does not know of the first move yet must not move the old instance.
    assert.equal((await move(n4, id, "n3")).at(-1), "moved n3");
    assert.deepEqual(await instances(id), ["n3"]);
    await n1.running.calls.stop(id);
  });

  await t.step("a drain waits for a move in progress", async () => {
    const { id } = await spawn(n1, { node: "n1" });
    await knownOn(id, "n1");
    const held = holdStarts(n2);
    const first = move(n3, id, "n2");
    await held.begun;
    const drained = steps(
      n4.running.methods(ClusterAdminService).drain(
        { node: "n1", minUptimeMs: 0 } as never,
        callContext(signal),
      ),
    );
    await until("n1 is cordoned", () => n1.running.placement.local.isCordoned);
    held.release();
    assert.equal((await first).at(-1), "moved n2");
    assert.deepEqual(await drained, []);
    assert.deepEqual(await instances(id), ["n2"]);
    await n1.running.calls.stop(id);
    await n1.call("hypercore.v1.ClusterAdminService/Cordon", { node: "n1", cordoned: false });
  });

  await t.step("a stop during a move ends both instances and the move", async () => {
    const { id } = await spawn(n1, { node: "n1" });
    await knownOn(id, "n1");
    const held = holdStarts(n2);
    const moved = assert.rejects(move(n3, id, "n2"), {
      message: `Cannot move workload "${id}": it was stopped meanwhile`,
    });
    await held.begun;
    await n4.running.calls.stop(id);
    held.release();
    await moved;
    await until("no instance is left", async () => (await instances(id)).length === 0);
  });

  await t.step("a name is available once the stop of its workload has completed", async () => {
    const { id } = await spawn(n1, { node: "n1", name: "db" });
    await knownOn(id, "n1");
    const removing = Promise.withResolvers<void>();
    const remove = n1.engine.remove.bind(n1.engine);
    n1.engine.remove = async (...args) => {
      await removing.promise;
      await remove(...args);
    };
    const stopped = n2.running.calls.stop("db");
    await until("it is being stopped", () => n3.running.cluster.core.isStopped(id));
    const next = [n3, n4].map((node) => spawn(node, { node: "n1", name: "db" }));
    removing.resolve();
    await stopped;
    const results = await Promise.allSettled(next);
    assert.deepEqual(results.map(({ status }) => status).sort(), ["fulfilled", "rejected"]);
    await n1.running.calls.stop("db");
    assert.equal(await total(), 0);
  });

  await t.step("of two workloads with one name the later one loses it", async () => {
    // Simulates nodes that cannot reach each other's arbiter.
    for (const { running: { placement: { locks } } } of [n1, n2]) {
      locks.take = () =>
        Promise.resolve({ kind: "granted", describe() {}, release: () => Promise.resolve() });
    }
    const held = holdStarts(n1);
    const first = spawn(n1, { node: "n1", name: "cache" });
    const second = await spawn(n2, { node: "n2", name: "cache" });
    held.release();
    const both = [await first, second].map(({ id }) => id);
    const names = ({ running: { cluster: { core } } }: TestNode) =>
      both.map((id) => core.list().find(({ workload }) => workload.id === id)?.workload.sourceRequest?.name);
    await until(
      "each node has one of that name",
      () => nodes.every((node) => names(node).toSorted().join() === ",cache"),
    );
    for (const node of nodes) assert.deepEqual(names(node), names(n1));
    const [loser] = both.filter((_, i) => names(n1)[i] === "");
    assert.equal((await instances(loser)).length, 1);
    await n3.running.calls.stop("cache");
    assert.deepEqual(await instances(loser), [loser === both[0] ? "n1" : "n2"]);
  });
});
