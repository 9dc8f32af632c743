import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { loopDevices } from "../../tests/support/disk.ts";
import { DEADLINE_MS, until } from "../../tests/support/until.ts";
import { WatchdogFence } from "../container/fence.ts";
import { removeCgroup } from "../kernel/cgroups.ts";
import { silentLog } from "../lib/log.ts";
import { run } from "./context.ts";
import { MAX_HEARTBEAT_GAP_MS, MIN_COPY_BYTES } from "./contract.ts";
import { Daemon } from "./daemon.ts";
import { DUE_RECORD } from "./heartbeat.ts";
import { SystemCalls } from "./system_calls.ts";
import { copyNodes } from "./testing/qemu_nodes.ts";
import { FULL_SPEED } from "./testing/store_node.ts";

Deno.test("without an agent, a mirrored workload runs until a mirror closes its export", async (t) => {
  await using stack = new AsyncDisposableStack();
  const step = async (name: string, fn: () => Promise<void>) => assert.ok(await t.step(name, fn));
  const containerdNamespace = `hc-fence-${crypto.randomUUID()}`;
  const root = existsSync("/sys/fs/cgroup/cgroup.controllers") ? "/sys/fs/cgroup" : "/sys/fs/cgroup/pids";
  stack.defer(() => removeCgroup(`${root}/${containerdNamespace}`));
  const start = async (id: string) => {
    const child = stack.use(new Deno.Command("sleep", { args: ["120"] }).spawn());
    await Deno.mkdir(`${root}/${containerdNamespace}/${id}`, { recursive: true });
    await Deno.writeTextFile(`${root}/${containerdNamespace}/${id}/cgroup.procs`, String(child.pid));
    return child;
  };
  const [a, b] = stack.use(await copyNodes(2, { hasOwnDisks: false }));
  for (const node of [a, b]) await node.copy.create({ sizeBytes: MIN_COPY_BYTES, isBlank: node !== a });
  await a.copy.primary.resync(b, FULL_SPEED);
  await a.mount([b]);
  const fence = new WatchdogFence({ stateDir: a.site.dir, containerdNamespace });
  stack.defer(() => fence.set(new Map()));
  const renewed = (copyId: string, leaseMs: number) => ({ atMs: 0, heartbeat: { copyId, leaseMs } });
  const nextHeartbeat = async () => {
    const nowMs = fence.nowMs();
    await until("a heartbeat is answered", async () => (await fence.heartbeatSentMs(a.id) ?? 0) > nowMs);
  };

  await step("heartbeats reach the mirror, also while the file system is frozen", async () => {
    await run(["fsfreeze", "--freeze", a.data]);
    await using _ = { [Symbol.asyncDispose]: () => run(["fsfreeze", "--unfreeze", a.data]) };
    await Deno.utime(b.image, 0, 0);
    b.restartAgent();
    await nextHeartbeat();
    await until("the mirror sees them", async () => await b.copy.mirror.idleMs() < MAX_HEARTBEAT_GAP_MS);
  });

  await step("heartbeats and checks leave a volume idle, and a write does not", async () => {
    const { primary } = a.copy;
    await until("the volume stays idle", async () => {
      primary.isIdle();
      await Promise.all([primary.check(DEADLINE_MS), nextHeartbeat()]);
      return primary.isIdle();
    });
    await Deno.writeTextFile(`${a.data}/row`, "1");
    await primary.flush();
    assert.equal(primary.isIdle(), false);
  });

  await step("an idle volume gets stamps, and a new bitmap only after a write", async () => {
    a.restartAgent({ checkpointMs: 0 });
    const { primary } = a.copy;
    const bitmap = () => Deno.readTextFile(`${a.site.dir}/mirrors/${a.id}/front/bitmap-${b.id}`);
    const counter = async () => (await b.copy.mirror.inspect()).stamp!.counter;
    const checkUntil = (what: string, isDone: () => Promise<boolean>) =>
      until(what, () => primary.check(DEADLINE_MS).then(isDone));
    let kept = "";
    await until("a bitmap outlasts two stamps", async () => {
      kept = await bitmap();
      const before = await counter();
      await checkUntil("the mirror has two more stamps", async () => await counter() >= before + 2);
      return await bitmap() === kept;
    });
    await Deno.writeTextFile(`${a.data}/row`, "2");
    await primary.flush();
    await checkUntil("the bitmap is replaced", async () => await bitmap() !== kept);
  });

  await step("the next agent starts a heartbeat that is missing", async () => {
    const pid = parseInt(await Deno.readTextFile(`${a.site.dir}/mirrors/${a.id}/front/heartbeat/ready`));
    Deno.kill(pid, "SIGKILL");
    await until("it has ended", () => !existsSync(`/proc/${pid}`));
    a.restartAgent({ checkpointMs: Infinity });
    await a.copy.primary.check(DEADLINE_MS);
    await nextHeartbeat();
  });

  await step("the next agent replaces the heartbeat of another build", async () => {
    const dir = `${a.site.dir}/mirrors/${a.id}`;
    const former = new Daemon({
      dir,
      calls: new SystemCalls(),
      inNetwork: (create) => create(),
      log: silentLog,
    }, "front/heartbeat");
    await former.remove();
    await former.startProgram(["sh", "-c", "echo $$ >ready; exec sleep 120"]);
    const { pid } = (await former.process())!;
    a.restartAgent({ checkpointMs: Infinity });
    await a.copy.primary.check(DEADLINE_MS);
    await nextHeartbeat();
    await until("the former one has ended", () => !existsSync(`/proc/${pid}`));
    const [, loop] = (await Deno.readTextFile(`${dir}/${DUE_RECORD}`)).split(/\s/);
    assert.deepEqual([loop], loopDevices(a.site.dir));
  });

  await step("a workload outlives its deadline only if all its volumes are renewed", async () => {
    const [kept, ...ended] = [await start("kept"), await start("plain"), await start("unmounted")];
    const own = renewed(a.id, DEADLINE_MS);
    await fence.set(
      new Map([
        ["kept", [own]],
        ["plain", [own, { atMs: 0 }]],
        ["unmounted", [
          renewed("other", DEADLINE_MS),
          own,
        ]],
      ]),
    );
    for (const { status } of ended) assert.equal((await status).signal, "SIGKILL");
    kept.kill("SIGTERM");
    assert.equal((await kept.status).signal, "SIGTERM");
  });

  await step("it is killed after the export has closed, although the heartbeat hangs", async () => {
    const db = await start("db");
    await fence.set(new Map([["db", [renewed(a.id, 2_000)]]]));
    await b.copy.mirror.close();
    const closedMs = fence.nowMs();
    assert.equal((await db.status).signal, "SIGKILL");
    assert.ok((await fence.heartbeatSentMs(a.id))! <= closedMs);
    assert.equal(await b.copy.mirror.idleMs(), Infinity);
  });

  await step("a primary without a mirror has heartbeats until the unmount", async () => {
    await fence.set(new Map());
    await a.copy.primary.serve([]);
    await nextHeartbeat();
    assert.ok(await a.copy.primary.unmount());
    assert.deepEqual([await a.copy.primary.unansweredMs(), await a.store.active()], [Infinity, []]);
  });

  await step("waiting writes end after the deadline", async () => {
    await a.copy.primary.resync(b, FULL_SPEED);
    await a.mount([b]);
    await fence.set(new Map([["db", [renewed(a.id, DEADLINE_MS)]]]));
    await b.copy.mirror.close();
    const write = run(["dd", "if=/dev/zero", `of=${a.data}/waiting`, "count=1", "conv=fsync"]);
    const hasFailed = write.then(() => false, () => true), front = await a.pid("front");
    await fence.set(new Map([["db", [renewed(a.id, 1_000)]]]));
    await until("the front end is killed", () => !existsSync(`/proc/${front}`));
    assert.ok(await hasFailed);
  });
});
