import assert from "node:assert/strict";
import { until } from "../../tests/support/until.ts";
import type { ContainerMount, ContainerSpec } from "../engine.ts";
import { RuntimeError } from "../lib/errors.ts";
import { TakenVolumes } from "../volumes/taken_volumes.ts";
import { assertClean, EngineBench } from "./testing.ts";

const DATA: ContainerMount = { type: "volume", name: "data", target: "/data", isReadOnly: false };
/** Copies a file within the volume, which shows when the process has started and which directory it has. */
const COPY = ["sh", "-c", "cat /data/in >/data/out; while :; do sleep 0.05; done"];

Deno.test("a standby starts with the current data of its volumes, or leaves nothing", async (t) => {
  await using bench = await EngineBench.start();
  const data = bench.volumes.dataPath("data");
  const volume = { name: "data", createdAtMs: 1, workload: "old", target: "/data" };
  await bench.volumes.put(volume);
  await Deno.mkdir(data);
  const newSpec = (more: Partial<ContainerSpec> = {}) =>
    bench.spec(bench.id(), { mounts: [DATA], args: COPY, ...more });
  const taskOf = async ({ id }: ContainerSpec) => {
    return (await bench.client.tasks.list({})).tasks.find((task) => task.id === id)?.pid;
  };
  const copied = (text: string) =>
    until(`"${text}" is copied`, async () => await Deno.readTextFile(`${data}/out`).catch(() => "") === text);
  /** Starts a container, checks that it has the volume, and removes it. Returns the steps of its creation. */
  const start = async (spec: ContainerSpec) => {
    const steps: string[] = [];
    bench.observe = (operation, step) => void (operation === "create" && steps.push(step));
    await Deno.writeTextFile(`${data}/in`, spec.id);
    await bench.engine.create(spec);
    await copied(spec.id);
    await bench.engine.remove(spec.id, { graceMs: 0 });
    return steps;
  };

  await t.step("it changes no volume, survives garbage collection, and only has to be started", async () => {
    const spec = newSpec();
    await bench.engine.createStandby(spec);
    await bench.engine.collectGarbage();
    assert.deepEqual([[...Deno.readDirSync(data)], await bench.volumes.get("data")], [[], volume]);
    assert.deepEqual(await start(spec), ["resume", "start"]);
  });

  await t.step("it mounts an incoming copy, and restarts with the copy's final path", async () => {
    const taken = new TakenVolumes(bench.volumes);
    await bench.volumes.remove("data");
    const path = await taken.begin("data");
    const spec = newSpec();
    await bench.engine.createStandby(spec, { isIncoming: true });
    const pid = await taskOf(spec);
    await Deno.writeTextFile(`${path}/in`, "last pass");
    await taken.complete(volume, "n2");
    assert.equal((await bench.engine.create(spec)).pid, pid);
    await copied("last pass");
    await bench.engine.end(spec.id, { graceMs: 0 });
    await Deno.writeTextFile(`${data}/in`, "restart");
    await bench.engine.restart(spec.id);
    await copied("restart");
    await bench.engine.remove(spec.id, { graceMs: 0 });
  });

  await t.step("it has no task if a mount point is inside a volume", async () => {
    const spec = newSpec({ mounts: [DATA, { type: "tmpfs", target: "/data/tmp", isReadOnly: false }] });
    await bench.engine.createStandby(spec);
    assert.equal(await taskOf(spec), undefined);
    assert.deepEqual(await start(spec), ["resume", "spec", "container", "task", "start"]);
  });

  await t.step("it does not fill a new volume", async () => {
    await bench.volumes.put({ name: "new", createdAtMs: 1, workload: "", target: "" });
    const spec = newSpec({ mounts: [{ ...DATA, name: "new" }] });
    await bench.engine.createStandby(spec);
    await assert.rejects(Deno.stat(bench.volumes.dataPath("new")), Deno.errors.NotFound);
    await bench.engine.removeStandby(spec.id);
  });

  const changes: Record<string, (spec: ContainerSpec) => Promise<void> | void> = {
    "its volume was replaced": async () => {
      await Deno.rename(data, `${data}.old`);
      await Deno.mkdir(data);
    },
    "its settings have changed": (spec) => void (spec.env = ["PASSWORD=new"]),
    "its task was killed": async (spec) => {
      const pid = (await taskOf(spec))!;
      Deno.kill(pid, "SIGKILL");
      await until("it has ended", () => Deno.stat(`/proc/${pid}`).then(() => false, () => true));
    },
  };
  for (const [name, change] of Object.entries(changes)) {
    await t.step(`another container is created if ${name}`, async () => {
      const spec = newSpec();
      await bench.engine.createStandby(spec);
      await change(spec);
      assert.deepEqual((await start(spec)).slice(0, 2), ["resume", "check"]);
    });
  }

  await t.step("a failure rolls back all its steps", async () => {
    for (const failing of ["standby", "start"]) {
      bench.observe = (_operation, step) => {
        if (step === failing) throw new RuntimeError("failed", "boom");
      };
      const spec = newSpec();
      await assert.rejects(bench.engine.createStandby(spec).then(() => bench.engine.create(spec)), /boom/);
    }
    await assertClean(bench, "after all earlier steps");
  });

  await t.step("the next agent removes it, at whichever step this one was killed", async () => {
    await Deno.remove(`${data}/out`);
    // Kills before other steps leave the same as in any creation; see faults_e2e_test.ts.
    for (const last of ["mounts", "standby", "resume", "start"]) {
      const stuck = Promise.withResolvers<void>();
      bench.observe = (_operation, step) => step === last ? new Promise(() => stuck.resolve()) : undefined;
      const spec = newSpec();
      void bench.engine.createStandby(spec).then(() => bench.engine.create(spec));
      await stuck.promise;
    }
    const engine = await bench.newAgent();
    assert.deepEqual(await engine.list(), []);
    await engine.collectGarbage();
    await assertClean(bench, "agent killed");
    await assert.rejects(Deno.stat(`${data}/out`), Deno.errors.NotFound);
  });
});
