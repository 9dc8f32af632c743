import assert from "node:assert/strict";
import { silentLog } from "../../../runtime/lib/log.ts";
import { fake } from "../../../tests/support/fake.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { until } from "../../../tests/support/until.ts";
import { DEFAULT_BACKUPS } from "../../spec/backup_plan.ts";
import type { PauseWork } from "../../workloads/pause.ts";
import type { WorkloadBackup } from "../../workloads/workload.ts";
import { NO_REWIND } from "../volumes/core/epochs.ts";
import { Backups, type BackupsOptions } from "./backups.ts";
import { PauseTooLong } from "./directory_backup.ts";
import { type Connect, takePart } from "./lockstep.ts";
import { MAX_BACKUP_VOLUMES } from "../../spec/backup_plan.ts";
import { MAX_BACKUP_WAIT_MS } from "./limits.ts";
import type { ResticRun } from "./restic.ts";
import { ResticProcesses } from "./restic_processes.ts";
import type { OpenRepository } from "./volume_repositories.ts";

const { signal } = new AbortController();

/** Nodes n1 and n2, each with one volume and one workload of its name. `steps` has what they do, and `before` can delay that. */
async function scene() {
  const dir = await Deno.makeTempDir({ prefix: "hc-backup-" });
  const steps: string[] = [], times: Record<string, number[]> = { n1: [], n2: [] };
  const hooks: { before?: (step: string) => Promise<unknown> | void } = {};
  const nodes = new Map<string, Backups>();
  const connect: Connect = (nodeId, { orders, signal }) =>
    takePart(orders, {
      work: ({ order }, participant) =>
        order.case === "backup" ? nodes.get(nodeId)!.takePart(order.value, participant) : assert.fail(),
      signal,
    });
  const plan = DEFAULT_BACKUPS;
  const scopeOf = (...names: string[]) => ({
    volumes: names.map((name) => ({ name, nodeId: name, plan })),
    isWhole: names.length > 1,
  });
  const problems: Record<string, string> = {};
  const register = { name: "n1", holder: "n1", ...NO_REWIND };
  const [moved, revoked] = [new Set<string>(), new Set<string>()];
  const unmounted = new Set<string>();
  const looks = { count: 0 };
  const stored = { place: { volume: "n1", nodeId: "n3" }, catalog: { backups: [] as { atMs: bigint }[] } };
  for (const [name, skewMs] of [["n1", 0], ["n2", 60_000]] as const) {
    const volume = { id: name, name, path: `${dir}/${name}/data` };
    await Deno.mkdir(volume.path, { recursive: true });
    const spec = { mounts: [{ type: "volume" as const, name }], backup: plan };
    const workload = {
      id: name,
      spec,
      record: {},
      phase: "running" as const,
      backup: {} as Partial<WorkloadBackup>,
    };
    const step = async (kind: string) => {
      await hooks.before?.(`${kind} ${name}`);
      steps.push(`${kind} ${name}`);
    };
    const options = fake<BackupsOptions>({
      nodeId: name,
      manager: {
        list: () => [workload],
        volumes() {
          looks.count++;
          const mirror = { problem: "it is not mounted", warnings: [], progress: new Map() };
          const listed = unmounted.has(name) ? { ...volume, path: undefined, mirror } : volume;
          return Promise.resolve(moved.has(name) ? [] : [listed]);
        },
        usersOf: () => [workload],
        async whilePaused(_ids: string[], work: PauseWork, onIdle: PauseWork) {
          await onIdle(signal);
          await step("pause");
          await work(signal).finally(() => step("resume"));
        },
        backedUp(_id: string, { atMs, problem }: { atMs?: number; problem: string }) {
          workload.backup = { atMs: atMs ?? workload.backup?.atMs, problem };
          problems[name] = problem;
        },
      },
      repositories: {
        catalogs: () => Promise.resolve([stored]),
        open: () =>
          step("open").then(() => ({
            volume,
            places: [{ nodeId: "store", nodeName: "store" }],
            catalog: { backups: [], lost: [] },
            files: { async *list() {}, async remove() {} },
          })),
        add: (_open: OpenRepository, { atMs }: { atMs: number }) =>
          step("add").then(() => times[name].push(atMs)),
        prune: () => step("prune"),
        complete: () => step("complete"),
      },
      restic: {
        require: () => Promise.resolve(),
        cleanCache: () => Promise.resolve(),
        processes: new ResticProcesses(),
        forgetSnapshots: () => Promise.resolve(),
        async run(args: readonly string[], { onSnapshotRead }: ResticRun) {
          if (args.includes("--parent")) await onSnapshotRead?.("1").then(() => step("copy"));
          return { isComplete: true, snapshots: ["1"] };
        },
      },
      backupRecords: { places: () => [stored.place], key: () => undefined },
      enrolled: { isDenied: (id: string) => revoked.has(id) },
      volumes: { copies: {}, confirm: () => Promise.resolve() },
      volumeRecords: { get: () => register },
      contextsOf: () => new Map(),
      scopesOf: () => ({ group: scopeOf(name), joint: scopeOf("n1", "n2") }),
      connect,
      nowMs: () => Date.now() + skewMs,
      log: silentLog,
    });
    nodes.set(name, new Backups(options));
  }
  return {
    n1: nodes.get("n1")!,
    n2: nodes.get("n2")!,
    dir,
    both: scopeOf("n1", "n2"),
    steps,
    times,
    hooks,
    problems,
    register,
    moved,
    unmounted,
    looks,
    revoked,
    stored,
    async [Symbol.asyncDispose]() {
      for (const node of nodes.values()) await node[Symbol.asyncDispose]();
      await Deno.remove(dir, { recursive: true });
    },
  };
}

Deno.test("no node resumes before all have paused, and all use the same time", async () => {
  await using at = await scene();
  const { steps, times } = at;
  at.hooks.before = (step) => {
    if (step === "pause n2") return until("n1 has its files", () => steps.includes("copy n1"));
    if (step === "add n2") return until("n1 has added its backup", () => steps.includes("add n1"));
  };
  const { atMs } = await at.n1.lead(at.both, { signal });
  assert(steps.indexOf("pause n2") < steps.indexOf("resume n1"), steps.join());
  assert(
    steps.indexOf("add n2") < steps.indexOf("complete n1"),
    "no backup expires before all volumes have the new one",
  );
  assert.deepEqual(times, { n1: [atMs], n2: [atMs] });
});

Deno.test("rule 8: a workload continues if another node does not pause in time", async () => {
  await using at = await scene();
  at.hooks.before = (step) => {
    if (step === "pause n2") return until("n1 continues", () => at.steps.includes("resume n1"));
  };
  await assert.rejects(at.n1.lead(at.both, { signal }), /another node has not paused its workloads in time/);
  assert.deepEqual(at.times, { n1: [], n2: [] });
});

Deno.test("backups that two nodes lead at once run one after the other", async () => {
  await using at = await scene();
  const reversed = { ...at.both, volumes: at.both.volumes.toReversed() };
  await Promise.all([at.n1.lead(at.both, { signal }), at.n2.lead(reversed, { signal })]);
  const own = at.steps.filter((step) => /^(open|complete) n1/.test(step));
  assert.deepEqual(own, ["open n1", "complete n1", "open n1", "complete n1"]);
});

Deno.test("rule 8: a restore cancels a backup that keeps it waiting", async () => {
  await using at = await scene();
  const reached = Promise.withResolvers<void>(), slow = Promise.withResolvers<void>();
  at.hooks.before = (step) => step === "open n2" ? (reached.resolve(), slow.promise) : undefined;
  const canceled = assert.rejects(
    at.n2.lead(at.both, { signal }),
    /volume "n1": a restore .* has interrupted/,
  );
  await reached.promise;
  using time = new FakeTime();
  const restored = at.n1.whileLocked(["n1"], { work: () => Promise.resolve(slow.resolve()), signal });
  await time.tick(MAX_BACKUP_WAIT_MS);
  await Promise.all([restored, canceled]);
  assert.deepEqual(at.times, { n1: [], n2: [] });
});

Deno.test("periodic backups that are due on two nodes make one restore point", async () => {
  await using at = await scene();
  for (const [name, node] of [["n1", at.n1], ["n2", at.n2]] as const) {
    node.restored([name]);
    node.start();
  }
  await until("the backup is complete", () => at.n1.counters.completed + at.n2.counters.completed > 0);
  // Queued behind the second one.
  await at.n1.lead(at.both, { signal });
  assert.equal(at.times.n1.length, 2);
  assert.deepEqual(at.times.n1, at.times.n2);
});

Deno.test("a group is backed up alone if the rest of its application cannot be", async () => {
  await using at = await scene();
  at.hooks.before = (step) => {
    if (step === "open n2") throw new Error("no node");
  };
  at.n1.restored(["n1"]);
  at.n1.start();
  await until("the failure is reported", () => at.problems.n1);
  assert.match(at.problems.n1, /without the others of its application: no node/);
  assert.deepEqual([at.times.n1.length, at.times.n2.length], [1, 0]);
});

Deno.test("a volume that is not mounted yet is awaited, and is not called missing", async () => {
  await using at = await scene();
  at.unmounted.add("n1");
  await assert.rejects(at.n1.lead(at.both, { signal }), {
    code: "unavailable",
    message: /it is not mounted; if the volume is moving/,
  });
  {
    using time = new FakeTime();
    at.n1.restored(["n1"]);
    at.n1.start();
    while (at.looks.count < 10) await time.tick(5_000);
    assert.deepEqual([at.problems.n1, at.times.n1], ["", []]);
    at.unmounted.clear();
    await time.tick(5_000);
  }
  await until("the backup is complete", () => at.times.n1.length > 0);
  assert.equal(at.problems.n1, "");
});

Deno.test("a backup after a restore is later than the replaced data, whatever the clock says", async () => {
  await using at = await scene();
  at.register.replacedUntilMs = Date.now() + 3_600_000;
  assert.equal((await at.n1.lead(at.both, { signal })).atMs, at.register.replacedUntilMs + 1);
});

Deno.test("a backup is due at once if a node with backups is revoked", async () => {
  await using at = await scene();
  at.stored.catalog.backups.push({ atMs: BigInt(Date.now()) });
  at.revoked.add("n3");
  at.n1.start();
  await until("the backup is complete", () => at.n1.counters.completed > 0);
});

Deno.test("a backup is due at once if the newest one has replaced data", async () => {
  await using at = await scene();
  at.stored.catalog.backups.push({ atMs: BigInt(Date.now()) });
  at.register.replacedUntilMs = Date.now();
  at.n1.start();
  await until("the backup is complete", () => at.n1.counters.completed > 0);
});

Deno.test("the workload of a directory that is too large reports the remedy", async () => {
  await using at = await scene();
  at.hooks.before = (step) => {
    if (step === "pause n2") throw new PauseTooLong("n2");
  };
  await assert.rejects(at.n1.lead(at.both, { signal }), PauseTooLong);
  assert.match(at.problems.n2, /hypercore volume set n2 --snapshots/);
  assert(at.steps.includes("prune n2"), "its drafts do not pile up");
});

Deno.test("a new agent reports the remedy before it tries another backup", async () => {
  await using at = await scene();
  await Deno.writeTextFile(`${at.dir}/n1/pause-exceeded-nodes`, "");
  at.n1.start();
  await until("it has planned the backups", () => "n1" in at.problems);
  assert.match(at.problems.n1, /hypercore volume set n1 --snapshots/);
});

Deno.test("a backup whose volume has moved away says so", async () => {
  await using at = await scene();
  at.hooks.before = (step) => {
    if (step !== "pause n1") return;
    at.moved.add("n1");
    throw new Error("No such cwd");
  };
  await assert.rejects(at.n1.lead(at.both, { signal }), /volume "n1": it is not on this node/);
});

Deno.test("rule 8: a node backs up a limited number of volumes at once", async () => {
  await using at = await scene();
  const volumes = Array.from(
    { length: MAX_BACKUP_VOLUMES + 1 },
    (_, i) => ({ name: `v${i}`, nodeId: "n1" }),
  );
  await assert.rejects(
    at.n1.lead({ volumes, isWhole: true }, { signal }),
    /has 33 of them, and can back up at most 32/,
  );
});
