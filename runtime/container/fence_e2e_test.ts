import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { TestDisk } from "../../tests/support/disk.ts";
import { WatchdogFence } from "./fence.ts";
import { removeCgroup } from "./lost_processes.ts";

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
  const fence = new WatchdogFence({ stateDir, containerdNamespace });
  stack.defer(() => fence.set(new Map()));
  const lateMs = fence.nowMs() + 3_600_000;
  await fence.set(new Map([["late", lateMs], ["due", lateMs]]));
  const watchdog = await Deno.readTextFile(`${stateDir}/fence.pid`);

  // As the next agent would. Renewals must not depend on free space.
  await disk.fill();
  const next = new WatchdogFence({ stateDir, containerdNamespace });
  await next.set((await next.read()).set("due", next.nowMs() + 1_000));
  assert.equal((await due.status).signal, "SIGKILL");
  assert.equal(await Deno.readTextFile(`${stateDir}/fence.pid`), watchdog);
  late.kill("SIGTERM");
  assert.equal((await late.status).signal, "SIGTERM");
});
