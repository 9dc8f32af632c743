import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { ReplicaSchema, VmSpawnRequestSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { ServiceReleaseSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import type { Movable, MoveOptions } from "./cluster_moves.ts";
import { LONGEST_UPTIME_MS, type MoveOperations, Mover, MOVES_AT_ONCE } from "./mover.ts";
import { SetMoves, type SetMovesOptions } from "./set_moves.ts";

const { signal } = new AbortController();

const WEB: Movable = {
  id: "web",
  nodeId: "a",
  nodeName: "name-a",
  generation: 3,
  createdAtMs: 0,
  restarts: 0,
  groupKey: "web",
};

/** Creates a mover for a workload on node `a`, and records its steps. */
function scene(
  node: MoveOperations["node"],
  parts: Partial<MoveOperations> = {},
  set: Partial<SetMovesOptions> = {},
) {
  const deeds: string[] = [];
  const take = () =>
    Promise.resolve({ kind: "granted" as const, describe() {}, release: () => Promise.resolve() });
  const sets = new SetMoves({
    core: { replicas: () => [] },
    locks: { take },
    otherMembers: () => [],
    ...set,
  });
  const mover = new Mover({
    lock: take,
    isStopped: () => false,
    find: () => WEB,
    members: () => [],
    remoteDependencies: () => new Map(),
    follow: () => Promise.resolve(),
    groupHealthFailure: () => Promise.resolve(undefined),
    node,
    generation: () => WEB.generation,
    on: () => [WEB],
    volumesOn: () => Promise.resolve([]),
    request: () => Promise.resolve(create(VmSpawnRequestSchema)),
    place(_request, { to }) {
      deeds.push(`place on ${to}`);
      return Promise.resolve({ id: to!, name: `name-${to}`, tookOver: false });
    },
    putBack: (_request, { workload }) => Promise.resolve(void deeds.push(`put back on ${workload.nodeId}`)),
    healthFailure: () => Promise.resolve(undefined),
    awaitRoutes: () => Promise.resolve(),
    hasAny: () => Promise.resolve(true),
    hasMoved: () => Promise.resolve(false),
    crash: () => Promise.resolve(undefined),
    evict({ nodeId }, { generation }) {
      deeds.push(`evict from ${nodeId} what is older than ${generation}`);
      return Promise.resolve(false);
    },
    cordon: () => Promise.resolve(),
    ...parts,
  }, sets);
  return {
    deeds,
    move: (minUptimeMs?: number) => Array.fromAsync(mover.move("web", { to: "there", minUptimeMs, signal })),
    moveLive: (options: Partial<MoveOptions> = {}) => mover.move("web", { to: "there", signal, ...options }),
    drain: () => Array.fromAsync(mover.drain("a", { signal })),
    drainLive: () => mover.drain("a", { signal }),
  };
}

Deno.test("a move starts the next instance, then ends the old one", async () => {
  const { deeds, move } = scene(() => ({ id: "b", name: "name-b" }));
  assert.deepEqual((await move()).map(({ step, node }) => [step, node]), [
    ["placing", "name-b"],
    ["started", "name-b"],
    ["stopping", "name-a"],
    ["moved", "name-b"],
  ]);
  assert.deepEqual(deeds, ["place on b", "evict from a what is older than 4"]);
});

Deno.test("the old node keeps the instances of a group whose target fails halfway", async () => {
  const { deeds, move } = scene(() => ({ id: "b", name: "name-b" }), {
    members: () => ["web", "cron"].map((id) => ({ ...WEB, id, name: id, awaitedIds: [] })),
    follow: () => Promise.reject(new Error("no answer")),
    hasAny: () => Promise.resolve(false),
  });
  await assert.rejects(move(), /node "name-b" has failed meanwhile: cron: no answer/);
  assert.deepEqual(deeds, ["place on b"]);
});

Deno.test("a move ends the old instance only after all nodes route to the new one", async () => {
  const awaitRoutes = (): Promise<void> => Promise.resolve(void deeds.push("await routes"));
  const { deeds, move } = scene(() => ({ id: "b", name: "name-b" }), { awaitRoutes });
  await move();
  assert.deepEqual(deeds, ["place on b", "await routes", "evict from a what is older than 4"]);
});

Deno.test("a move ends the next instance and keeps the old one if the next one is unhealthy", async () => {
  const healthFailure = () => Promise.resolve("exit code 1");
  const { deeds, move } = scene(() => ({ id: "b", name: "name-b" }), { healthFailure });
  await assert.rejects(move(), {
    message: 'Cannot move workload "web": it is unhealthy on node "name-b": exit code 1',
  });
  // The next instance gets a higher generation each time it restarts.
  assert.deepEqual(deeds, ["place on b", `evict from b what is older than ${Number.MAX_SAFE_INTEGER}`]);
});

Deno.test("a move ends the next instance if the old node refuses to end its own", async () => {
  const evictions: string[] = [];
  const { move } = scene(() => ({ id: "b", name: "name-b" }), {
    evict({ nodeId }, { remainingNodeId }) {
      evictions.push(`${nodeId} for ${remainingNodeId}`);
      return nodeId === "a" ? Promise.reject(new RuntimeError("precondition", "no")) : Promise.resolve(false);
    },
  });
  await assert.rejects(move(), /node "name-a" keeps its instance: no$/);
  assert.deepEqual(evictions, ["a for b", "b for a"]);
});

Deno.test("a move that has completed while its coordinator was cut off is reported as done", async () => {
  const { move } = scene(() => ({ id: "b", name: "name-b" }), {
    healthFailure: () => Promise.resolve("the node is unreachable"),
    evict: () => Promise.reject(new RuntimeError("precondition", "the other instance has ended")),
    hasMoved: () => Promise.resolve(true),
  });
  assert.equal((await move()).at(-1)!.step, "moved");
});

Deno.test("a move that is canceled before the next instance is healthy keeps only the old one", async () => {
  const healthFailure = () => Promise.reject(new Error("the client has left"));
  const { deeds, move } = scene(() => ({ id: "b", name: "name-b" }), { healthFailure });
  await assert.rejects(move(), /the client has left/);
  assert.equal(deeds.length, 2);
  assert.match(deeds[1], /^evict from b /);
});

Deno.test("a move whose steps are no longer read removes the next instance, unless it must stay", async () => {
  for (const isKept of [false, true]) {
    const { deeds, moveLive } = scene(() => ({ id: "b", name: "name-b" }));
    for await (const { step } of moveLive({ signal: AbortSignal.abort(), keepsNewInstance: () => isKept })) {
      if (step === "started") break;
    }
    assert.deepEqual(deeds.slice(1).map((deed) => deed.slice(0, 12)), isKept ? [] : ["evict from b"]);
  }
});

Deno.test("a move never ends the only instance, and ends an old one that has restarted", async () => {
  const node = () => ({ id: "b", name: "name-b" });
  const alone = scene(node, {
    healthFailure: () => Promise.resolve("exit code 1"),
    generation: () => undefined,
  });
  await assert.rejects(alone.move(), /exit code 1/);
  assert.deepEqual(alone.deeds, ["place on b"]);
  const restarted = scene(node, { generation: () => 7 });
  await restarted.move();
  assert.deepEqual(restarted.deeds, ["place on b", "evict from a what is older than 8"]);
});

Deno.test("a workload that crashes after its volumes have moved is not stopped", async () => {
  const { deeds, move } = scene(() => ({ id: "b", name: "name-b" }), {
    place: () => Promise.resolve({ id: "b", name: "name-b", tookOver: true }),
    crash: () => Promise.resolve("exit code 1"),
    putBack: () => Promise.reject(new Error("the disk is full")),
  });
  await assert.rejects(move(), /exit code 1; its data stays there, .* node "name-a": the disk is full$/);
  assert.deepEqual(deeds, ["evict from a what is older than 4"]);
});

Deno.test("impossible moves are rejected without an effect", async () => {
  const refused = async (node: ReturnType<MoveOperations["node"]>, message: string) => {
    const { deeds, move } = scene(() => node);
    await assert.rejects(move(), { message: `Cannot move workload "web": ${message}` });
    assert.deepEqual(deeds, []);
  };
  await refused({ id: "a", name: "name-a" }, 'it is on node "name-a" already');
  await refused({ id: "b", name: "name-b", refusal: "is unreachable" }, 'node "name-b" is unreachable');
  const { deeds, move } = scene(() => ({ id: "b", name: "name-b" }));
  await assert.rejects(move(LONGEST_UPTIME_MS + 1), { code: "invalid" });
  assert.deepEqual(deeds, []);
});

Deno.test("a drain reports a workload whose image no other node gets, but not a stopped one", async () => {
  const detail = "Cannot pull image: the registry has no such image";
  for (const isStopped of [false, true]) {
    const { drain } = scene(() => ({ id: "a", name: "name-a" }), {
      isStopped: () => isStopped,
      place: () => Promise.reject(new RuntimeError("not-found", detail)),
    });
    assert.deepEqual(await drain(), [
      { id: "web", step: "placing", node: undefined },
      ...isStopped ? [] : [{ id: "web", step: "failed", detail }],
    ]);
  }
});

Deno.test("a drain also moves workloads that started on the node at the same time", async () => {
  const present = ["web"];
  const { drain } = scene(() => ({ id: "a", name: "name-a" }), {
    on: () => present.map((id) => ({ ...WEB, id, groupKey: id })),
    find: (id) => ({ ...WEB, id, groupKey: id }),
    place: () => Promise.resolve({ id: "b", name: "name-b", tookOver: false }),
    evict({ id }) {
      present.splice(present.indexOf(id), 1, ...id === "web" ? ["late"] : []);
      return Promise.resolve(false);
    },
  });
  const moved = (await drain()).filter(({ step }) => step === "moved");
  assert.deepEqual(moved.map(({ id }) => id), ["web", "late"]);
});

Deno.test("a drain reports each step of concurrent moves when it happens", async () => {
  const placed = Promise.withResolvers<void>();
  const { drainLive } = scene(() => ({ id: "a", name: "name-a" }), {
    on: () => ["web", "db"].map((id) => ({ ...WEB, id, groupKey: id })),
    find: (id) => ({ ...WEB, id, groupKey: id }),
    async place() {
      await placed.promise;
      return { id: "b", name: "name-b", tookOver: false };
    },
  });
  const steps: string[] = [];
  for await (const { id, step } of drainLive()) {
    steps.push(`${id} ${step}`);
    // Both volumes are being copied, so no move has ended.
    if (steps.length === 2) placed.resolve();
  }
  assert.deepEqual(steps.slice(0, 2).sort(), ["db placing", "web placing"]);
  assert.equal(steps.filter((step) => step.endsWith("moved")).length, 2);
});

Deno.test("a drain starts further workloads while it waits for the health of others", async () => {
  const ids = Array.from({ length: 2 * MOVES_AT_ONCE }, (_, i) => `web${i}`);
  const healthy = Promise.withResolvers<undefined>();
  const { drainLive } = scene(() => ({ id: "a", name: "name-a" }), {
    on: () => ids.map((id) => ({ ...WEB, id, groupKey: id })),
    find: (id) => ({ ...WEB, id, groupKey: id }),
    healthFailure: () => healthy.promise,
  });
  const counts = { placing: 0, started: 0, stopping: 0, moved: 0 };
  for await (const { step } of drainLive()) {
    counts[step as keyof typeof counts]++;
    assert(counts.placing - counts.started <= MOVES_AT_ONCE);
    if (counts.started === ids.length) healthy.resolve(undefined);
  }
  assert.equal(counts.moved, ids.length);
});

Deno.test("a drain leaves a member whose stateful set stays unhealthy, and a move takes it", async () => {
  const replica = create(ReplicaSchema, { application: "kv", service: "etcd1", slot: 1 });
  const release = create(ServiceReleaseSchema, { service: { name: "etcd2" } });
  const { deeds, drain, move } = scene(
    (name) => ({ id: name, name }),
    { find: () => ({ ...WEB, replica }) },
    { otherMembers: () => [{ id: "other", slot: 1, release }], waitMs: 0 },
  );
  const steps = await drain();
  assert.deepEqual([steps.map(({ step }) => step), deeds], [["waiting", "failed"], []]);
  assert.match(
    steps[1].detail!,
    /kv\/etcd2\.1, another member of its stateful set, is not healthy; .* "hypercore move web"/,
  );
  assert.equal((await move()).at(-1)!.step, "moved");
});

Deno.test("a drain moves a replica after its dependencies, and moves replicas that are in a cycle", async () => {
  const drained = async (needs: Record<string, string[]>) => {
    const all = Object.entries(needs).map(([service, dependencies]): Movable => {
      const replica = create(ReplicaSchema, { application: "book", service });
      return { ...WEB, id: service, groupKey: service, replica, dependencies };
    });
    const { drain } = scene(() => ({ id: "a", name: "name-a" }), {
      on: () => all,
      find: (id) => all.find((each) => each.id === id)!,
    });
    const steps = (await drain()).filter(({ step }) => step === "placing" || step === "moved");
    return steps.map(({ id, step }) => `${id} ${step}`).join(", ");
  };
  assert.equal(
    await drained({ web: ["db", "elsewhere"], db: [], mail: [] }),
    "db placing, mail placing, db moved, mail moved, web placing, web moved",
  );
  assert.equal(await drained({ a: ["b"], b: ["a"] }), "a placing, a moved, b placing, b moved");
});

Deno.test("a replica and its dependency do not move at once when both of their nodes drain", async () => {
  for (const order of [["web", "db"], ["db", "web"]]) {
    const [locked, steps] = [new Set<string>(), [] as string[]];
    const lock: MoveOperations["lock"] = (key, holder) => {
      if (locked.has(key)) return Promise.resolve({ kind: "held", holder });
      locked.add(key);
      const release = () => Promise.resolve(void locked.delete(key));
      return Promise.resolve({ kind: "granted", describe() {}, release });
    };
    await Promise.all(order.map(async (id) => {
      const workload: Movable = { ...WEB, id, groupKey: id };
      const { drainLive } = scene(() => ({ id: "a", name: "name-a" }), {
        lock,
        on: () => [workload],
        find: () => workload,
        remoteDependencies: () => new Map(id === "web" ? [["db", { isCordoned: true }]] : []),
      });
      for await (const { step } of drainLive()) if (step === "placing" || step === "moved") steps.push(id);
    }));
    assert.deepEqual(steps, order.flatMap((id) => [id, id]));
    assert.equal(locked.size, 0);
  }
});
