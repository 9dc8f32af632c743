import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { snapshotLayers } from "../../../runtime/oci/rootfs.ts";
import { containerdVersions } from "../../support/containerd_versions.ts";
import { snapshotKey } from "../../../runtime/container/context.ts";
import { formatLogOwner, LOG_OWNER_LABEL } from "../../../runtime/contract/logs.ts";
import { EXPENDABLE_DISK_LABEL, KEEP_DISK_LABEL, KEPT_DISK_MS } from "../../../runtime/engine.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import {
  freeKeptDisks,
  keepDisk,
  MAX_KEPT_DISKS,
  removeKeptDisks,
} from "../../../runtime/container/kept_disks.ts";
import { assertClean, EngineBench } from "../../../runtime/container/testing.ts";
import { sharedBench } from "../../support/shared_bench.ts";

/** Runs a shell script in a container; returns its output. */
async function shell(bench: EngineBench, id: string, script: string): Promise<string> {
  await using session = await bench.engine.exec(id, { args: ["sh", "-c", script] });
  let text = "";
  for await (const { data } of session.output) text += new TextDecoder().decode(data);
  await session.exitCode;
  return text;
}

async function ended(bench: EngineBench, id: string): Promise<void> {
  while (["running", "created"].includes((await bench.engine.get(id)).status)) {
    await new Promise((resolve) => setTimeout(resolve, 10));
  }
}

Deno.test("a restart keeps the writable layer, whatever ended the container", async (t) => {
  const bench = await sharedBench();
  const { containerd } = bench;
  const id = bench.id();
  const { pid } = await bench.engine.create(bench.spec(id));
  await shell(bench, id, "echo row 0 >>/tmp/table");
  const killShims = () => containerd.shims(id).forEach((shim) => Deno.kill(shim, "SIGKILL"));
  const faults: Record<string, (pid: number) => Promise<void> | void> = {
    "its process crashed": (pid) => Deno.kill(pid, "SIGKILL"),
    "its shim was killed": killShims,
    "process and containerd were killed": async (pid) => {
      await containerd.kill9();
      Deno.kill(pid, "SIGKILL");
      await containerd.start();
    },
    "shim and containerd were killed, the process was not": async () => {
      await containerd.kill9();
      killShims();
      await containerd.start();
    },
    "the machine lost its power": async (pid) => {
      await containerd.kill9();
      killShims();
      Deno.kill(pid, "SIGKILL");
      await containerd.clearState();
      for (const name of await bench.host.guestNetns()) await bench.host.run("ip", "netns", "delete", name);
      await containerd.start();
    },
  };
  let [rows, running] = ["row 0\n", pid];
  for (const [name, fault] of Object.entries(faults)) {
    await t.step(name, async () => {
      await fault(running);
      const engine = await bench.newAgent();
      await ended(bench, id);
      await engine.collectGarbage();
      const restarted = await engine.restart(id);
      assert.equal(restarted.isDiskNew, undefined);
      running = restarted.pid;
      assert.equal(await shell(bench, id, "cat /tmp/table"), rows);
      await shell(bench, id, `echo ${name} >>/tmp/table`);
      rows += `${name}\n`;
    });
  }
  await bench.engine.remove(id, { graceMs: 0 });
  await assertClean(bench, "restarts kept the disk");
});

Deno.test("a missing disk is replaced, a damaged one is kept; both are reported", async () => {
  const bench = await sharedBench();
  const { engine, client } = bench;
  const id = bench.id();
  const { pid } = await engine.create(bench.spec(id));
  await shell(bench, id, "echo row >/tmp/table");
  Deno.kill(pid, "SIGKILL");
  await ended(bench, id);
  const key = { snapshotter: "overlayfs", key: snapshotKey(id) };
  const upper = (await client.snapshots.mounts(key)).mounts[0].options.find((option) =>
    option.startsWith("upperdir=")
  )!.slice("upperdir=".length);
  await Deno.rename(upper, `${upper}.away`);
  await assert.rejects(engine.restart(id), /writable layer .* is damaged/);
  await Deno.rename(`${upper}.away`, upper);
  const { pid: second } = await engine.restart(id);
  assert.equal(await shell(bench, id, "cat /tmp/table"), "row\n");
  Deno.kill(second, "SIGKILL");
  await ended(bench, id);
  await client.tasks.delete({ containerId: id });
  await client.snapshots.remove(key);
  const restarted = await engine.restart(id);
  assert.deepEqual([restarted.status, restarted.isDiskNew], ["running", true]);
  assert.equal(await shell(bench, id, "cat /tmp/table 2>/dev/null"), "");
  await engine.remove(id, { graceMs: 0 });
  await assertClean(bench, "disks were missing");
});

Deno.test("device files and setuid programs have no effect, also after a restart", async () => {
  const bench = await sharedBench();
  const id = bench.id();
  let { pid } = await bench.engine.create(bench.spec(id));
  for (const when of ["created", "restarted"]) {
    const root = (await Deno.readTextFile(`/proc/${pid}/mountinfo`)).split("\n")
      .find((line) => line.split(" ")[4] === "/")!;
    assert.match(root, / rw,nosuid,nodev,/, when);
    Deno.kill(pid, "SIGKILL");
    await ended(bench, id);
    ({ pid } = await bench.engine.restart(id));
  }
  await bench.engine.remove(id, { graceMs: 0 });
});

Deno.test("mounts left by an earlier task of the same id do not block a new one", async () => {
  const bench = await sharedBench();
  const id = bench.id();
  const bundle =
    `${bench.containerd.dir}/state/io.containerd.runtime.v2.task/${bench.containerd.namespace}/${id}`;
  await Deno.mkdir(`${bundle}/rootfs`, { recursive: true });
  await new Deno.Command("mount", { args: ["-t", "tmpfs", "leftover", `${bundle}/rootfs`] }).output();
  await bench.engine.create(bench.spec(id));
  await bench.engine.remove(id, { graceMs: 0 });
  await assertClean(bench, "an earlier task left its mounts");
});

Deno.test("a container survives a downgrade of containerd with its disk", async () => {
  const newest = (await containerdVersions()).at(-1)!;
  await using bench = await EngineBench.start({ binDir: newest.binDir });
  const id = bench.id();
  await bench.engine.create(bench.spec(id));
  await shell(bench, id, "echo row >/tmp/table");
  await bench.containerd.stop();
  bench.containerd.useVersion(undefined);
  await bench.containerd.start();
  const engine = await bench.newAgent();
  const { status } = await engine.get(id);
  if (status !== "running") await engine.restart(id);
  assert.equal(await shell(bench, id, "cat /tmp/table"), "row\n", `it was ${status}`);
  await engine.remove(id, { graceMs: 0 });
  await assertClean(bench, `from ${newest.name} to the installed version`);
});

Deno.test("a kept disk of a removed container is readable, also after a killed agent", async () => {
  const bench = await sharedBench();
  const id = bench.id();
  const key = `kept-${id}`;
  await bench.engine.create(bench.spec(id));
  await shell(bench, id, "echo row >/tmp/table");
  await bench.engine.setLabels(id, { [KEEP_DISK_LABEL]: key });
  const stuck = Promise.withResolvers<void>();
  bench.observe = (_operation, step) => {
    if (step !== "snapshot") return;
    stuck.resolve();
    return new Promise(() => {});
  };
  void bench.engine.remove(id, { graceMs: 0 });
  await stuck.promise;
  bench.observe = undefined;
  const engine = await bench.newAgent();
  await engine.collectGarbage();
  assert.deepEqual(await engine.list(), []);
  // A new container with the same id has a new disk.
  await engine.create(bench.spec(id));
  assert.equal(await shell(bench, id, "cat /tmp/table 2>/dev/null"), "");
  await engine.remove(id, { graceMs: 0 });
  await engine.collectGarbage();
  const { mounts: [mount] } = await bench.client.snapshots.mounts({ snapshotter: "overlayfs", key });
  const lower = mount.options.find((option) => option.startsWith("lowerdir="))!.slice("lowerdir=".length);
  assert.equal(await Deno.readTextFile(`${lower.split(":")[0]}/tmp/table`), "row\n");
  const context = { client: bench.client, snapshotter: "overlayfs", log: silentLog };
  assert.equal(await removeKeptDisks(context, { nowMs: Date.now() + KEPT_DISK_MS }), 1);
  await assertClean(bench, "a kept disk expired");
});

Deno.test("a kept disk is readable if the agent was killed while storing it", async () => {
  await using bench = await EngineBench.start();
  const { client: { snapshots } } = bench;
  const snapshotter = "overlayfs";
  const labels = { "containerd.io/gc.root": new Date().toISOString() };
  for (const [id, content] of [["a", "first"], ["b", "second"]]) {
    const { mounts: [{ options }] } = await snapshots.prepare({
      snapshotter,
      key: snapshotKey(id),
      parent: "sha256:base",
      labels,
    });
    const upper = options.find((option) => option.startsWith("upperdir="))!.slice("upperdir=".length);
    await Deno.writeTextFile(`${upper}/row`, content);
  }
  // The agent was killed before it created the mountable view.
  await snapshots.commit({ snapshotter, name: "kept-layer", key: snapshotKey("a"), labels });
  const context = { client: bench.client, snapshotter, log: silentLog };
  for (const id of ["a", "b"]) await keepDisk(context, id, { name: "kept", nowMs: Date.now() });
  for (const [key, content] of [["kept", "first"], ["kept-again", "second"]]) {
    const { mounts: [{ options }] } = await snapshots.mounts({ snapshotter, key });
    const lower = options.find((option) => option.startsWith("lowerdir="))!.slice("lowerdir=".length);
    assert.equal(await Deno.readTextFile(`${lower.split(":")[0]}/row`), content);
  }
});

Deno.test("the kept disks of one owner are deleted on request", async () => {
  const bench = await sharedBench();
  const keep = async (name: string) => {
    const id = bench.id();
    await bench.engine.create(bench.spec(id));
    const owner = formatLogOwner({ name, applicationId: "" });
    await bench.engine.setLabels(id, { [KEEP_DISK_LABEL]: `kept-${name}`, [LOG_OWNER_LABEL]: owner });
    await bench.engine.remove(id, { graceMs: 0 });
  };
  const stat = (key: string) => bench.client.snapshots.stat({ snapshotter: "overlayfs", key });
  for (const name of ["acme", "other"]) await keep(name);
  await bench.engine.removeKeptDisks(({ name }) => name === "acme");
  await assert.rejects(stat("kept-acme"), { code: "not-found" });
  await stat("kept-other");
  await bench.engine.removeKeptDisks(() => true);
  await assertClean(bench, "the kept disks were deleted");
});

Deno.test("a node that needs space deletes the oldest kept disks, and no more than it needs", async () => {
  const bench = await sharedBench();
  const context = { client: bench.client, snapshotter: "overlayfs", log: silentLog };
  const dirs: string[] = [];
  for (const name of ["kept-old", "kept-new"]) {
    const id = bench.id();
    await bench.engine.create(bench.spec(id));
    const { mounts } = await bench.client.snapshots.mounts({
      snapshotter: "overlayfs",
      key: snapshotKey(id),
    });
    dirs.push(snapshotLayers(mounts)![0]);
    await Deno.writeFile(`${dirs.at(-1)}/file`, new Uint8Array(1 << 20).fill(1));
    await bench.engine.setLabels(id, { [KEEP_DISK_LABEL]: name, [EXPENDABLE_DISK_LABEL]: "1" });
    await bench.engine.remove(id, { graceMs: 0 });
  }
  assert.equal(await bench.engine.freeKeptDisks({ bytes: 0, inodes: 0 }), true);
  assert.equal(await freeKeptDisks(context, { bytes: 1 << 19, inodes: 0 }), true);
  assert.deepEqual(dirs.map((dir) => existsSync(dir)), [false, true]);
  assert.equal(await bench.engine.freeKeptDisks({ bytes: Infinity, inodes: 0 }), false);
  await assertClean(bench, "the kept disks were freed");
});

Deno.test("rule 8: the number of kept disks is limited; the oldest are deleted first", async () => {
  await using bench = await EngineBench.start();
  const { client } = bench;
  const context = { client, snapshotter: "overlayfs", log: silentLog };
  const name = (number: number) => `kept-${number}`;
  for (let number = 0; number <= MAX_KEPT_DISKS; number++) {
    const id = `disk${number}`;
    // Without a container or this label, containerd's garbage collection may remove the snapshot.
    const labels = { "containerd.io/gc.root": new Date().toISOString() };
    const key = snapshotKey(id);
    await client.snapshots.prepare({ snapshotter: "overlayfs", key, parent: "sha256:base", labels });
    await keepDisk(context, id, { name: name(number), nowMs: Date.now() + number });
  }
  const keys: string[] = [];
  for await (const { info } of client.snapshots.list({ snapshotter: "overlayfs" })) {
    keys.push(...info.map((snapshot) => snapshot.name));
  }
  assert.ok(!keys.includes(name(0)) && keys.includes(name(1)) && keys.includes(name(MAX_KEPT_DISKS)));
});
