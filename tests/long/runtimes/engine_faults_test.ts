import assert from "node:assert/strict";
import { BinaryWriter, WireType } from "@bufbuild/protobuf/wire";
import { Status } from "../../../proto/gen/containerd/v1/types/task_pb.ts";
import { until } from "../../support/until.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import type { Operation } from "../../../runtime/container/context.ts";
import { shimSocket } from "../../../runtime/container/orphaned_processes.ts";
import { assertClean, EngineBench } from "../../../runtime/container/testing.ts";
import { sharedBench } from "../../support/shared_bench.ts";

const CREATE_STEPS = [
  "check",
  "lease",
  "image",
  "streams",
  "snapshot",
  "network",
  "shares",
  "spec",
  "container",
  "task",
  "start",
];
const RESTART_STEPS = [
  "check",
  "snapshot",
  "network",
  "shares",
  "streams",
  "files",
  "container",
  "task",
  "start",
];
const REMOVE_STEPS = ["mark", "stop", "network", "snapshot", "files", "record"];

/** Runs `fault` when the operation reaches a step; `reached` reports whether it did. */
function at(bench: EngineBench, operation: Operation, step: string, fault: () => unknown) {
  const seen = { reached: false };
  bench.observe = async (op, name) => {
    if (op !== operation || name !== step || seen.reached) return;
    seen.reached = true;
    await fault();
  };
  return seen;
}

/**
 * Deletes a task in its shim only, with a ttrpc call. containerd then has a shim without a task, as after a crash while it deletes
 * one.
 */
async function deleteInShim(bench: EngineBench, id: string): Promise<void> {
  using shim = await Deno.connect({ transport: "unix", path: shimSocket(bench.client, id) });
  // containerd 1.x has version 2 of the service, 2.x has version 3.
  for (const [index, version] of ["v2", "v3"].entries()) {
    const request = new BinaryWriter()
      .tag(1, WireType.LengthDelimited).string(`containerd.task.${version}.Task`)
      .tag(2, WireType.LengthDelimited).string("Delete")
      .tag(3, WireType.LengthDelimited)
      .bytes(new BinaryWriter().tag(1, WireType.LengthDelimited).string(id).finish())
      .finish();
    const header = new DataView(new ArrayBuffer(10));
    header.setUint32(0, request.length);
    header.setUint32(4, 2 * index + 1); // id of the stream
    header.setUint8(8, 1); // type: request
    await shim.write(new Uint8Array([...new Uint8Array(header.buffer), ...request]));
    await shim.read(new Uint8Array(4096));
  }
}

const boom = () => {
  throw new RuntimeError("failed", "boom");
};

Deno.test("create has the steps that the faults below go through", async () => {
  const bench = await sharedBench();
  const steps: string[] = [];
  bench.observe = (operation, step) => void steps.push(`${operation} ${step}`);
  const id = bench.id();
  await bench.engine.create(bench.spec(id));
  await bench.engine.remove(id, { graceMs: 0 });
  assert.deepEqual(steps, [
    ...CREATE_STEPS.map((step) => `create ${step}`),
    ...REMOVE_STEPS.map((step) => `remove ${step}`),
  ]);
});

Deno.test("a failure at any step of create is rolled back", async () => {
  const bench = await sharedBench();
  for (const step of CREATE_STEPS) {
    const seen = at(bench, "create", step, boom);
    await assert.rejects(bench.engine.create(bench.spec(bench.id())), /boom/);
    assert.ok(seen.reached, step);
    await assertClean(bench, `create failed at ${step}`);
  }
});

Deno.test("a cancellation at any step of create is rolled back", async () => {
  const bench = await sharedBench();
  for (const step of CREATE_STEPS) {
    const abort = new AbortController();
    at(bench, "create", step, () => abort.abort());
    const id = bench.id();
    const error = await bench.engine.create(bench.spec(id), { signal: abort.signal }).then(
      () => undefined,
      (e) => e,
    );
    // A cancellation during the last call may come too late.
    if (error === undefined) await bench.engine.remove(id, { graceMs: 0 });
    else assert.ok(error instanceof RuntimeError && error.code === "canceled", String(error));
    await assertClean(bench, `create canceled at ${step}`);
  }
});

Deno.test("a lost response during create is rolled back", async () => {
  const bench = await sharedBench();
  const { leases, snapshots, containers, tasks } = bench.client;
  const services: [Record<string, unknown>, string][] = [
    [leases, "create"],
    [leases, "delete"],
    [snapshots, "prepare"],
    [containers, "create"],
    [containers, "update"],
    [tasks, "create"],
    [tasks, "start"],
  ];
  for (const [service, method] of services) {
    const call = service[method] as (...args: unknown[]) => Promise<unknown>;
    service[method] = async (...args: unknown[]) => {
      service[method] = call;
      await call(...args);
      throw new RuntimeError("unavailable", "the answer is lost");
    };
    const id = bench.id();
    const error = await bench.engine.create(bench.spec(id)).then(() => undefined, (e) => e);
    assert.equal(service[method], call, `${method} was called`);
    // A retry may compensate for the fault.
    if (error === undefined) await bench.engine.remove(id, { graceMs: 0 });
    else assert.match(String(error), /the answer is lost/);
    await assertClean(bench, `the answer to ${method} was lost`);
  }
});

Deno.test("the directory of an unrecorded snapshot does not block later creates", async () => {
  await using bench = await EngineBench.start();
  const directory = `${bench.containerd.dir}/root/io.containerd.snapshotter.v1.overlayfs/snapshots`;
  const last = Math.max(...[...Deno.readDirSync(directory)].map(({ name }) => Number(name)));
  for (let number = last + 1; number < last + 10; number++) await Deno.mkdir(`${directory}/${number}`);
  for (let round = 0; round < 2; round++) {
    const id = bench.id();
    await bench.engine.create(bench.spec(id));
    await bench.engine.remove(id, { graceMs: 0 });
  }
  await assertClean(bench, "directories were in the way");
});

Deno.test("garbage collection removes the leftovers of an agent killed during create", async () => {
  const bench = await sharedBench();
  for (const step of CREATE_STEPS) {
    const stuck = Promise.withResolvers<void>();
    at(bench, "create", step, () => {
      stuck.resolve();
      return new Promise(() => {});
    });
    const id = bench.id();
    void bench.engine.create(bench.spec(id));
    await stuck.promise;
    const engine = await bench.newAgent();
    assert.deepEqual(await engine.list(), [], "a half-made container is not shown");
    const containers = async () => (await bench.client.containers.list({})).containers.length;
    const before = await containers();
    await engine.collectGarbage(AbortSignal.abort());
    assert.equal(await containers(), before, "a stopping agent leaves the work to the next one");
    await engine.collectGarbage();
    // The leases of a killed agent must have an expiry.
    const { leases } = await bench.client.leases.list({});
    for (const lease of leases) {
      assert.ok(lease.labels["containerd.io/gc.expire"], "a lease that never ends");
      await bench.client.leases.delete({ id: lease.id });
    }
    await assertClean(bench, `agent killed at create ${step}`);
  }
});

Deno.test("a containerd crash at any step of create leaves a container or nothing", async () => {
  const bench = await sharedBench();
  for (const step of CREATE_STEPS) {
    let back: Promise<void> | undefined;
    const seen = at(bench, "create", step, async () => {
      await bench.containerd.kill9();
      back = bench.containerd.start();
    });
    const id = bench.id();
    const error = await bench.engine.create(bench.spec(id)).then(() => undefined, (e) => e);
    await back;
    assert.ok(seen.reached, step);
    if (error === undefined) await bench.engine.remove(id, { graceMs: 0 });
    else assert.ok(error instanceof RuntimeError && error.code === "unavailable", String(error));
    await bench.engine.collectGarbage();
    await assertClean(bench, `containerd killed at create ${step}: ${error}`);
  }
});

Deno.test("leftovers are collected as soon as containerd is reachable again", async () => {
  await using bench = await EngineBench.start({ absenceMs: 50 });
  const isAway = (error: unknown) => error instanceof RuntimeError && error.code === "unavailable";
  for (const step of ["snapshot", "container", "task", "start"]) {
    const seen = at(bench, "create", step, () => bench.containerd.kill9());
    await assert.rejects(bench.engine.create(bench.spec(bench.id())), isAway);
    assert.ok(seen.reached);
    await bench.containerd.start();
    await assertClean(bench, `containerd was away from create ${step} on`);
  }
  const id = bench.id();
  await bench.engine.create(bench.spec(id, { args: ["true"] }));
  while ((await bench.engine.get(id)).status === "running") {
    await new Promise((resolve) => setTimeout(resolve, 5));
  }
  at(bench, "restart", "task", () => bench.containerd.kill9());
  await assert.rejects(bench.engine.restart(id), isAway);
  await bench.containerd.start();
  while ((await bench.client.leases.list({})).leases.length > 0) {
    await new Promise((resolve) => setTimeout(resolve, 20));
  }
  await bench.engine.restart(id);
  await bench.engine.remove(id, { graceMs: 0 });
  await assertClean(bench, "containerd was away from a restart on");
});

Deno.test("a containerd crash while a task is created or started leaves no leak", async () => {
  const bench = await sharedBench();
  for (const step of ["container", "task", "start"]) {
    for (const delayMs of [10, 50]) {
      let back: Promise<void> | undefined;
      at(bench, "create", step, () => {
        setTimeout(() => back = bench.containerd.kill9().then(() => bench.containerd.start()), delayMs);
      });
      const id = bench.id();
      const error = await bench.engine.create(bench.spec(id)).then(() => undefined, (e) => e);
      while (back === undefined) await new Promise((resolve) => setTimeout(resolve, 5));
      await back;
      if (error === undefined) await bench.engine.remove(id, { graceMs: 0 });
      await bench.engine.collectGarbage();
      await assertClean(bench, `containerd killed ${delayMs} ms into create ${step}: ${error}`);
    }
  }
});

Deno.test("a shim killed before the start makes create fail without leftovers", async () => {
  const bench = await sharedBench();
  const id = bench.id();
  at(bench, "create", "start", () => bench.containerd.shims(id).forEach((pid) => Deno.kill(pid, "SIGKILL")));
  await assert.rejects(bench.engine.create(bench.spec(id)), RuntimeError);
  await assertClean(bench, "shim killed before start");
});

Deno.test("a container killed before its start is reported and can be removed", async () => {
  const bench = await sharedBench();
  const id = bench.id();
  at(bench, "create", "start", async () => {
    const { process } = await bench.client.tasks.get({ containerId: id });
    Deno.kill(process!.pid, "SIGKILL");
  });
  await bench.engine.create(bench.spec(id)).catch((error) => assert.ok(error instanceof RuntimeError));
  await bench.engine.remove(id);
  await assertClean(bench, "container killed before start");
});

Deno.test("a removal that failed at any step is completed by garbage collection", async () => {
  const bench = await sharedBench();
  for (const step of REMOVE_STEPS) {
    const id = bench.id();
    await bench.engine.create(bench.spec(id));
    at(bench, "remove", step, boom);
    await assert.rejects(bench.engine.remove(id, { graceMs: 0 }), /boom/);
    assert.deepEqual((await bench.engine.list()).map((info) => info.id), [id], step);
    if (step === "mark") await bench.engine.remove(id, { graceMs: 0 });
    else await (await bench.newAgent()).collectGarbage();
    await assertClean(bench, `remove failed at ${step}`);
  }
});

Deno.test("an id is reusable after an agent was killed while creating or removing it", async () => {
  const bench = await sharedBench();
  for (
    const [operation, step] of [["create", "start"], ["remove", "stop"], ["remove", "snapshot"]] as const
  ) {
    const stuck = Promise.withResolvers<void>();
    at(bench, operation, step, () => {
      stuck.resolve();
      return new Promise(() => {});
    });
    const id = bench.id();
    const { engine: killed } = bench;
    void killed.create(bench.spec(id)).then(() => killed.remove(id));
    await stuck.promise;
    const before = (await bench.client.tasks.list({})).tasks.find((task) => task.id === id)?.pid;
    const engine = await bench.newAgent();
    const { pid } = await engine.create(bench.spec(id));
    assert.notEqual(pid, before);
    assert.deepEqual((await engine.list()).map((info) => info.status), ["running"], `${operation} ${step}`);
    await engine.remove(id, { graceMs: 0 });
    for (const { id: lease } of (await bench.client.leases.list({})).leases) {
      await bench.client.leases.delete({ id: lease });
    }
    await assertClean(bench, `agent killed at ${operation} ${step}`);
  }
});

for (const victim of ["containerd", "shim", "container"] as const) {
  Deno.test(`${victim} killed at any step of remove: it is removed all the same`, async () => {
    const bench = await sharedBench();
    for (const step of REMOVE_STEPS) {
      const id = bench.id();
      const { pid } = await bench.engine.create(bench.spec(id));
      let back: Promise<void> | undefined;
      const seen = at(bench, "remove", step, async () => {
        if (victim === "containerd") {
          await bench.containerd.kill9();
          back = bench.containerd.start();
        } else if (victim === "shim") {
          bench.containerd.killShims(id);
        } else if (REMOVE_STEPS.indexOf(step) <= REMOVE_STEPS.indexOf("stop")) {
          Deno.kill(pid, "SIGKILL");
        }
      });
      await bench.engine.remove(id, { graceMs: 200 });
      await back;
      assert.ok(seen.reached);
      await assertClean(bench, `${victim} killed at remove ${step}`);
    }
  });
}

Deno.test("a container is removed although containerd or its shim is killed meanwhile", async () => {
  const bench = await sharedBench();
  for (const victim of ["containerd", "shim"]) {
    const id = bench.id();
    const args = ["sh", "-c", "trap : TERM; echo up; while :; do sleep 0.05; done"];
    await bench.engine.create(bench.spec(id, { args }));
    for await (const _ of bench.engine.logs(id, { follow: true })) break;
    const removed = bench.engine.remove(id, { graceMs: 300 });
    await new Promise((resolve) => setTimeout(resolve, 100));
    if (victim === "containerd") {
      await bench.containerd.kill9();
      await bench.containerd.start();
    } else bench.containerd.killShims(id);
    await removed;
    await assertClean(bench, `${victim} killed during the grace period`);
  }
});

Deno.test("a restart that failed at any step can be repeated, and the container removed", async () => {
  const bench = await sharedBench();
  const id = bench.id();
  await bench.engine.create(bench.spec(id, { args: ["true"] }));
  for (const step of RESTART_STEPS) {
    while ((await bench.engine.get(id)).status === "running") {
      await new Promise((resolve) => setTimeout(resolve, 5));
    }
    const seen = at(bench, "restart", step, boom);
    await assert.rejects(bench.engine.restart(id), /boom/);
    assert.ok(seen.reached, step);
    assert.match((await bench.engine.get(id)).status, /^(stopped|no-task)$/);
    assert.deepEqual((await bench.client.leases.list({})).leases, [], step);
    await bench.engine.restart(id);
  }
  await bench.engine.remove(id);
  await assertClean(bench, "restarts failed");
});

Deno.test("a restart replaces a shim that has lost its task", async () => {
  const bench = await sharedBench();
  const id = bench.id();
  await bench.engine.create(bench.spec(id, { args: ["true"] }));
  while ((await bench.engine.get(id)).status === "running") {
    await new Promise((resolve) => setTimeout(resolve, 5));
  }
  await deleteInShim(bench, id);
  assert.equal((await bench.engine.get(id)).status, "no-task");
  assert.equal(bench.containerd.shims(id).length, 1);
  await bench.engine.restart(id);
  await bench.engine.remove(id, { graceMs: 0 });
  await assertClean(bench, "a shim had lost its task");
});

Deno.test("an agent killed while it prepares a container's next start leaves nothing", async () => {
  const bench = await sharedBench();
  const id = bench.id();
  await bench.engine.create(bench.spec(id));
  await bench.engine.end(id, { graceMs: 0 });
  for (const step of RESTART_STEPS) {
    const stuck = Promise.withResolvers<void>();
    at(bench, "restart", step, () => {
      stuck.resolve();
      return new Promise(() => {});
    });
    void bench.engine.prepare(id);
    await stuck.promise;
    const engine = await bench.newAgent();
    await engine.collectGarbage();
    assert.equal((await engine.prepare(id)).status, "created", step);
  }
  await bench.engine.start(id);
  assert.equal((await bench.engine.get(id)).status, "running");
  await bench.engine.remove(id, { graceMs: 0 });
  await assertClean(bench, "agents were killed while they prepared a start");
});

/** Stops the shims of a container. Waits for each thread, because some can still answer after the signal was sent. */
async function stopShims(bench: EngineBench, id: string): Promise<void> {
  for (const shim of bench.containerd.shims(id)) {
    Deno.kill(shim, "SIGSTOP");
    const isStopped = ({ name }: Deno.DirEntry) =>
      Deno.readTextFileSync(`/proc/${shim}/task/${name}/status`).includes("State:\tT");
    await until("the shim has stopped", () => [...Deno.readDirSync(`/proc/${shim}/task`)].every(isStopped));
  }
}

Deno.test("a container is running although its shim does not respond", async () => {
  await using bench = await EngineBench.start();
  const id = bench.id();
  const { pid } = await bench.engine.create(bench.spec(id));
  await stopShims(bench, id);
  assert.deepEqual((await bench.engine.list()).map((each) => [each.status, each.pid]), [["running", pid]]);
  const { tasks } = bench.client;
  const { get } = tasks;
  let queries = 0;
  tasks.get = async () => {
    if (++queries === 20) tasks.get = get;
    return await Promise.resolve({ process: { id, status: Status.UNKNOWN } }) as Awaited<
      ReturnType<typeof get>
    >;
  };
  for (const shim of bench.containerd.shims(id)) Deno.kill(shim, "SIGCONT");
  assert.equal(
    (await bench.engine.get(id)).status,
    "running",
    "containerd does not always wait for the shim",
  );
  await bench.engine.remove(id, { graceMs: 0 });
});

Deno.test("a container whose shim hangs can be restarted and removed", async () => {
  const bench = await sharedBench();
  const id = bench.id();
  const { pid } = await bench.engine.create(bench.spec(id));
  await stopShims(bench, id);
  const restarted = await bench.engine.restart(id);
  assert.equal(restarted.status, "running");
  // The command line of a zombie is empty.
  assert.equal(await Deno.readTextFile(`/proc/${pid}/cmdline`).catch(() => ""), "");
  await stopShims(bench, id);
  await bench.engine.remove(id, { graceMs: 0 });
  await assertClean(bench, "a shim hung");
});
