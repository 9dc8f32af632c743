import assert from "node:assert/strict";
import { FakeHeartbeat } from "../../tests/support/fake_heartbeat.ts";
import { makeStateDir } from "../../tests/support/state_dir.ts";
import { until } from "../../tests/support/until.ts";
import { removeCgroup } from "../kernel/cgroups.ts";
import { readCounters } from "../kernel/kernel_files.ts";
import { type Deadline, WatchdogFence } from "./fence.ts";
import { isFrozen, killIfFrozen, parentCgroup, setFreezer } from "./frozen.ts";

Deno.test("the watchdog freezes a container while the copies of its volume do not answer", async (t) => {
  const step = async (name: string, fn: () => Promise<void>) => assert.ok(await t.step(name, fn));
  await using stack = new AsyncDisposableStack();
  const stateDir = stack.adopt(
    await makeStateDir("hc-fence-"),
    (dir) => Deno.remove(dir, { recursive: true }),
  );
  const namespace = `hc-fence-${crypto.randomUUID()}`;
  const [limits, freezers] = [parentCgroup(namespace, "pids"), parentCgroup(namespace, "freezer")];
  for (const parent of [limits, freezers]) stack.defer(() => removeCgroup(parent));
  const options = { stateDir, containerdNamespace: namespace };
  const fence = new WatchdogFence(options);
  stack.defer(() => fence.set(new Map()));
  const deadlines = new Map<string, Deadline[]>();
  const start = async (id: string) => {
    const child = new Deno.Command("sleep", { args: ["600"] }).spawn();
    for (const parent of [limits, freezers]) await Deno.mkdir(`${parent}/${id}`, { recursive: true });
    if (limits === freezers) await Deno.writeTextFile(`${limits}/cgroup.subtree_control`, "+pids");
    for (const parent of [limits, freezers]) {
      await Deno.writeTextFile(`${parent}/${id}/cgroup.procs`, `${child.pid}`);
    }
    const container = { namespace, id };
    stack.defer(async () => {
      await setFreezer(container, { isOn: false });
      await child[Symbol.asyncDispose]();
    });
    const heartbeat = new FakeHeartbeat(stateDir, id);
    await heartbeat.answer();
    await fence.set(deadlines.set(id, [heartbeat.deadline]));
    const isStill = () =>
      /FROZEN|frozen 1/.test(
        ["freezer.state", "cgroup.events"].map((file) => readCounters(`${freezers}/${id}/${file}`)).join(),
      );
    const becomes = (isWanted: boolean) =>
      until(
        `${id} is ${isWanted ? "frozen" : "thawed"}`,
        () => isStill() === isWanted && isFrozen(container) === isWanted,
      );
    const freeze = () => heartbeat.hang().then(() => becomes(true));
    const thaw = () => heartbeat.answer().then(() => becomes(false));
    return { container, child, heartbeat, isStill, becomes, freeze, thaw };
  };
  const [db, other] = [await start("db"), await start("other")];
  /** Waits until the watchdog has looked at all containers. */
  const nextPass = () => other.freeze().then(other.thaw);

  await step("it thaws the container when they answer, and leaves others alone", async () => {
    await db.freeze();
    assert.equal(other.isStill(), false);
    await db.thaw();
  });

  await step("a completed write counts as an answer", async () => {
    await db.heartbeat.setWritten(1);
    await db.freeze();
    await db.heartbeat.setWritten(2);
    await db.becomes(false);
    await db.becomes(true);
    await db.thaw();
  });

  await step("it does not end the pause of a backup, and freezes the container after it", async () => {
    await setFreezer(db.container, { isOn: true });
    await db.heartbeat.hang();
    await nextPass();
    await db.heartbeat.answer();
    await nextPass();
    assert.deepEqual([db.isStill(), isFrozen(db.container)], [true, false]);
    await db.heartbeat.hang();
    await setFreezer(db.container, { isOn: false });
    await db.becomes(true);
  });

  await step("a watchdog of another name leaves the container frozen", async () => {
    const second = new WatchdogFence({ ...options, name: "second" });
    const ended = await start("ended");
    await second.set(new Map([["ended", [{ atMs: 0 }]]]));
    await ended.child.status.finally(() => second.set(new Map()));
    assert.ok(db.isStill());
  });

  await step("the next watchdog thaws the container", async () => {
    const pid = Number(await Deno.readTextFile(`${stateDir}/fence.pid`));
    Deno.kill(pid, "SIGKILL");
    await until("the watchdog has ended", () => readCounters(`/proc/${pid}/cmdline`) === "");
    await fence.set(deadlines);
    await db.thaw();
  });

  await step("a container stays frozen after a takeover, until its deadline kills it", async () => {
    await db.freeze();
    await db.heartbeat.unmount();
    await fence.set(deadlines.set("db", [{ atMs: db.heartbeat.deadline.atMs }]));
    await nextPass();
    assert.ok(db.isStill());
    await fence.set(deadlines.set("db", [{ atMs: 0 }]));
    assert.equal((await db.child.status).signal, "SIGKILL");
  });

  await step("the agent can kill a frozen container", async () => {
    const web = await start("web");
    assert.equal(await killIfFrozen(web.container), false);
    await web.freeze();
    assert.ok(await killIfFrozen(web.container));
    assert.equal((await web.child.status).signal, "SIGKILL");
  });

  await step("a container whose processes have exited is not frozen, so that it can be deleted", async () => {
    const job = await start("job");
    job.child.kill();
    await job.child.status;
    await job.heartbeat.hang();
    await nextPass();
    assert.deepEqual([job.isStill(), isFrozen(job.container)], [false, false]);
  });

  await step("a container is thawed when it needs no lease any more", async () => {
    await other.freeze();
    deadlines.delete("other");
    await fence.set(deadlines);
    await other.becomes(false);
    await fence.set(deadlines.set("other", [other.heartbeat.deadline]));
    await other.becomes(true);
    await fence.set(new Map());
    await other.becomes(false);
  });
});
