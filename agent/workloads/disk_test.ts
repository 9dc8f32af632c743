import assert from "node:assert/strict";
import { untilAborted } from "../../runtime/lib/async.ts";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import { MemoryEngine } from "../../runtime/testing/memory_engine.ts";
import { workloadState } from "./convert.ts";
import { DISK_POLL_MS, type DiskWatchOptions, FAST_POLL_MS, LIMITED_INTERVAL_MS } from "./disk_watch.ts";
import { request, settle, startManager } from "./testing.ts";

const MIB = 1 << 20;

/** Starts a manager whose disk is watched. `ballast.isReleased` tells whether space was freed for workloads. */
async function startWatch(engine = new MemoryEngine(), options: Partial<DiskWatchOptions> = {}) {
  const ballast = {
    isReleased: false,
    isFull: () => Promise.resolve(false),
    makeSpace: () => Promise.resolve(),
    requireSpace: () => Promise.resolve(),
    freeSpaceForWorkloads() {
      this.isReleased = true;
      return Promise.resolve();
    },
  };
  const { manager, clock } = await startManager({ engine, ballast });
  const stack = new AsyncDisposableStack();
  stack.use(manager);
  stack.use(manager.watchDisk({ reserve: 0.05, ...options }));
  /** Lets the watch poll after this time, and handle the measurements that it starts. */
  const poll = async (afterMs = DISK_POLL_MS) => {
    for (const ms of [afterMs, FAST_POLL_MS]) {
      clock.advance(ms);
      await settle();
    }
  };
  await poll();
  return { manager, engine, ballast, clock, poll, [Symbol.asyncDispose]: () => stack.disposeAsync() };
}

Deno.test("while the node starts, workloads are measured only after a loss of space", async () => {
  await using watch = await startWatch(undefined, { started: new Promise(() => {}) });
  const { manager, engine, poll } = watch;
  const hog = await manager.spawn(request());
  const diskUsage = engine.diskUsage.bind(engine);
  let measurements = 0;
  engine.diskUsage = (id) => (measurements++, diskUsage(id));
  await poll();
  assert.equal(measurements, 0);
  engine.diskUsages.set(hog.id, { layer: { bytes: 0.97 * engine.diskTotal.bytes, inodes: 1 } });
  await poll();
  assert.equal(hog.phase, "failed");
});

Deno.test("a workload that takes the reserve is killed, and ballast is released", async () => {
  for (const resource of ["bytes", "inodes"] as const) {
    await using watch = await startWatch();
    const { manager, engine, ballast, poll } = watch;
    const neighbor = await manager.spawn(request());
    const hog = await manager.spawn(request({ ports: {} }));
    await poll();
    assert.equal(ballast.isReleased, false);
    engine.diskUsages.set(neighbor.id, { layer: { bytes: MIB, inodes: 10 } });
    engine.diskUsages.set(hog.id, {
      other: { bytes: 0, inodes: 0, [resource]: 0.97 * engine.diskTotal[resource] },
    });
    await poll();
    assert.deepEqual([neighbor.phase, hog.phase], ["running", "failed"]);
    assert.match(hog.reason, resource === "bytes" ? /filling the disk/ : /using up the inodes/);
    assert.equal(ballast.isReleased, resource === "bytes");
  }
});

Deno.test("while garbage is being deleted, a workload may take half of the reserve", async () => {
  await using watch = await startWatch(undefined, { reclaimIfLow: () => true });
  const { manager, engine, poll } = watch;
  const hog = await manager.spawn(request());
  await poll();
  for (const [share, phase] of [[0.97, "running"], [0.98, "failed"]] as const) {
    engine.diskUsages.set(hog.id, { layer: { bytes: share * engine.diskTotal.bytes, inodes: 1 } });
    await poll();
    assert.equal(hog.phase, phase);
  }
});

Deno.test("the kept files of replaced containers are deleted before a workload is stopped", async () => {
  await using watch = await startWatch();
  const { manager, engine, poll } = watch;
  const use = (id: string, share: number) =>
    engine.diskUsages.set(id, { layer: { bytes: share * engine.diskTotal.bytes, inodes: 1 } });
  const deletion = Promise.withResolvers<void>();
  engine.freeKeptDisks = () => deletion.promise.then(() => {
    engine.diskUsages.delete("kept");
    return false;
  });
  const hog = await manager.spawn(request());
  use("kept", 0.5);
  await poll();
  use(hog.id, 0.49);
  for (let count = 0; count < 3; count++) await poll();
  deletion.resolve();
  await settle();
  await poll();
  assert.deepEqual([hog.phase, engine.diskUsages.has("kept")], ["running", false]);
  use(hog.id, 0.99);
  await poll();
  assert.equal(hog.phase, "failed");
});

Deno.test("a workload that fills the disk and exits is not restarted, and space is freed", async () => {
  await using watch = await startWatch();
  const { manager, engine, ballast, poll } = watch;
  const hog = await manager.spawn(request({ restart: "always" }));
  await poll();
  engine.diskUsages.set(hog.id, { layer: { bytes: engine.diskTotal.bytes, inodes: 1 } });
  engine.restart = () => Promise.reject(new RuntimeError("failed", "no space left on device"));
  engine.exit(hog.id, 1);
  await settle();
  await poll();
  assert.deepEqual([hog.phase, ballast.isReleased], ["failed", true]);
});

Deno.test("a workload that fills the disk before it counts as running is stopped", async () => {
  await using watch = await startWatch();
  const { manager, engine, poll } = watch;
  const create = engine.create.bind(engine);
  engine.create = async (spec, options) => {
    const container = await create(spec, options);
    engine.diskUsages.set(spec.id, { layer: { bytes: engine.diskTotal.bytes, inodes: 1 } });
    await poll();
    return container;
  };
  const hog = await manager.spawn(request());
  await poll();
  assert.equal(hog.phase, "failed");
});

Deno.test("if volumes have a disk of their own, only they count for its reserve", async () => {
  const engine = new MemoryEngine();
  const total = { bytes: 1_000 * MIB, inodes: 0 };
  let free = total;
  engine.diskLevels = () => Promise.resolve({ data: { free: total, total }, volumes: { free, total } });
  await using watch = await startWatch(engine);
  const other = await watch.manager.spawn(request());
  const hog = await watch.manager.spawn(request({ ports: {} }));
  await watch.poll();
  engine.diskUsages.set(other.id, { layer: total });
  engine.diskUsages.set(hog.id, { volumes: total });
  free = { bytes: 0, inodes: 0 };
  await watch.poll();
  assert.deepEqual([other.phase, hog.phase], ["running", "failed"]);
});

Deno.test("a workload whose measurement fails or hangs hides no other beyond its limit", async () => {
  await using watch = await startWatch();
  const { manager, engine, poll } = watch;
  const broken = await manager.spawn(request());
  const slow = await manager.spawn(request({ ports: {} }));
  const large = await manager.spawn(request({ diskBytes: 100n << 20n, ports: {} }));
  engine.diskUsages.set(large.id, { volumes: { bytes: MIB, inodes: 12_801 } });
  const measure = engine.diskUsage.bind(engine);
  const hanging = Promise.withResolvers<void>();
  engine.diskUsage = async (id) => {
    if (id === broken.id) throw new RuntimeError("failed", "input/output error");
    if (id === slow.id) await hanging.promise;
    return await measure(id);
  };
  await poll();
  hanging.resolve();
  assert.deepEqual([broken.phase, slow.phase, large.phase], ["running", "running", "failed"]);
  assert.match(large.reason, /its volumes have 12801 files, more than its limit of 12800/);
});

Deno.test("a workload whose volumes exceed its disk limit ends for good, after a warning", async () => {
  await using watch = await startWatch();
  const { manager, engine, poll } = watch;
  const seen: string[] = [];
  const end = new AbortController();
  const watching = (async () => {
    for await (const { type } of manager.watch(end.signal)) seen.push(type);
  })();
  const { id } = await manager.spawn(request({ diskBytes: 100n << 20n, restart: "always" }));
  const stateWith = async (mib: number, afterMs = LIMITED_INTERVAL_MS) => {
    engine.diskUsages.set(id, { volumes: { bytes: mib * MIB, inodes: 1 } });
    await poll(afterMs);
    return workloadState(manager.get(id), "");
  };
  assert.equal((await stateWith(50)).notice, "");
  assert.match((await stateWith(95)).notice, /its volumes take over 90 % of 100\.0 MiB \(--disk\)/);
  assert.equal((await stateWith(50)).notice, "", "it has deleted some");
  const { status, reason } = await stateWith(101, DISK_POLL_MS);
  assert.equal(status, "failed");
  assert.match(reason, /its volumes take 101\.0 MiB, more than its limit of 100\.0 MiB \(--disk\)/);
  assert.equal((await engine.get(id)).status, "no-task");
  end.abort();
  await watching;
  assert.deepEqual(seen, ["spawned", "disk-nearly-full", "failed"]);
});

Deno.test("a workload whose own file system is full gets a warning, and runs on", async () => {
  await using watch = await startWatch();
  const { manager, engine, poll } = watch;
  const workload = await manager.spawn(request({ diskBytes: 100n << 20n }));
  const total = { bytes: 90 * MIB, inodes: 12_800 };
  engine.ownDiskLevels.set(workload.id, { total, free: { ...total, inodes: 0 } });
  await poll();
  assert.match(workload.diskWarning!, /over 90 % of 12800 files \(--disk\), beyond which writes fail/);
  assert.equal(workload.phase, "running");
});

Deno.test("long measurements together take a fiftieth of the time, and limits still hold", async () => {
  await using watch = await startWatch();
  const { manager, engine, clock, poll } = watch;
  const measure = engine.diskUsage.bind(engine), STEP_MS = 600_000;
  const waiting: (() => void)[] = [], workloads = [];
  let count = 0;
  engine.diskUsage = async (id, { signal }: { signal?: AbortSignal } = {}) => {
    count++;
    await untilAborted(new Promise<void>((resolve) => waiting.push(resolve)), signal);
    return await measure(id);
  };
  const step = async (times: number) => {
    for (let left = times; left > 0; left--) {
      clock.advance(STEP_MS);
      for (const end of waiting.splice(0)) end();
      await poll(0);
    }
  };
  for (let left = 3; left > 0; left--) {
    workloads.push(await manager.spawn(request({ diskBytes: 100n << 20n, ports: {} })));
    engine.diskUsages.set(workloads.at(-1)!.id, { volumes: { bytes: MIB, inodes: 1 } });
  }
  await step(3 * 50);
  assert.equal(count, 3);
  await step(10);
  assert.equal(count, 6);
  engine.diskUsages.set(workloads[0].id, { volumes: { bytes: 101 * MIB, inodes: 1 } });
  await step(10);
  assert.deepEqual(workloads.map(({ phase }) => phase), ["failed", "running", "running"]);
});

Deno.test("a long measurement ends with its workload, and is not repeated", async () => {
  await using watch = await startWatch();
  const { manager, engine, poll } = watch;
  const signals: AbortSignal[] = [];
  engine.diskUsage = (_id, { signal }: { signal?: AbortSignal } = {}) => {
    signals.push(signal!);
    return untilAborted(new Promise(() => {}), signal);
  };
  const job = await manager.spawn(request()), removed = await manager.spawn(request({ ports: {} }));
  await poll();
  engine.exit(job.id, 0);
  await manager.stop(removed.id);
  for (const afterMs of [DISK_POLL_MS, DISK_POLL_MS, LIMITED_INTERVAL_MS]) await poll(afterMs);
  assert.deepEqual(signals.map(({ aborted }) => aborted), [true, true]);
});
