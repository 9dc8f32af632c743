import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { TestDisk } from "../../tests/support/disk.ts";
import { until } from "../../tests/support/until.ts";
import { removeCgroup } from "../kernel/cgroups.ts";
import { type Deadline, wasFenced, WatchdogFence } from "./fence.ts";

Deno.test("the watchdog kills the processes of a container at its deadline, and no others", async () => {
  await using stack = new AsyncDisposableStack();
  const disk = stack.use(await TestDisk.create({ sizeBytes: 8 << 20 }));
  const stateDir = disk.path;
  const containerdNamespace = `hc-fence-${crypto.randomUUID()}`;
  const root = existsSync("/sys/fs/cgroup/cgroup.controllers") ? "/sys/fs/cgroup" : "/sys/fs/cgroup/pids";
  const start = async (cgroup: string) => {
    const child = stack.use(new Deno.Command("sleep", { args: ["60"] }).spawn());
    await Deno.mkdir(`${root}/${containerdNamespace}/${cgroup}`, { recursive: true });
    await Deno.writeTextFile(`${root}/${containerdNamespace}/${cgroup}/cgroup.procs`, String(child.pid));
    return child;
  };
  stack.defer(() => removeCgroup(`${root}/${containerdNamespace}`));
  const [late, due] = [await start("late"), await start("due/nested")];
  await Deno.mkdir(`${root}/${containerdNamespace}/exited`);
  const fence = new WatchdogFence({ stateDir, containerdNamespace });
  stack.defer(() => fence.set(new Map()));
  const lateMs = 1_000 * Math.floor(fence.nowMs() / 1_000 + 3_600);
  // The watchdog of another build is replaced.
  const former = stack.use(
    new Deno.Command("tail", { args: ["-F", `${stateDir}/fence`], stdout: "null", stderr: "null" }).spawn(),
  );
  await Deno.writeTextFile(`${stateDir}/fence.pid`, String(former.pid));
  await until("it runs", () => Deno.readTextFileSync(`/proc/${former.pid}/cmdline`).includes(stateDir));
  const deadlines = new Map<string, Deadline[]>([
    ["late", [{ atMs: 2 * lateMs }, { atMs: lateMs, heartbeat: { copyId: "copy", leaseMs: 1_000 } }]],
    ["exited", [{ atMs: 0 }]],
    ["due", [{ atMs: lateMs }]],
  ]);
  await fence.set(deadlines);
  assert.equal((await former.status).signal, "SIGKILL");
  const watchdog = await Deno.readTextFile(`${stateDir}/fence.pid`);

  // As the next agent would. Renewals must not depend on free space.
  await disk.fill();
  const next = new WatchdogFence({ stateDir, containerdNamespace });
  assert.deepEqual(await next.read(), new Map([["late", lateMs], ["exited", 0], ["due", lateMs]]));
  await next.set(deadlines.set("due", [{ atMs: next.nowMs() + 1_000 }]));
  assert.equal((await due.status).signal, "SIGKILL");
  assert.equal(await Deno.readTextFile(`${stateDir}/fence.pid`), watchdog);
  late.kill("SIGTERM");
  assert.equal((await late.status).signal, "SIGTERM");
  const marks = ["due", "late", "exited", "missing"].map((id) => wasFenced(containerdNamespace, id));
  assert.deepEqual(await Promise.all(marks), [true, false, false, false]);
});
