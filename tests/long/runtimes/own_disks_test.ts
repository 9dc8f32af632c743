import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { create } from "@bufbuild/protobuf";
import { MountSchema } from "../../../proto/gen/containerd/types/types_pb.ts";
import { containerdVersions } from "../../support/containerd_versions.ts";
import { loopDevices } from "../../support/disk.ts";
import { fake } from "../../support/fake.ts";
import { until } from "../../support/until.ts";
import { KEEP_DISK_LABEL, KEPT_DISK_MS } from "../../../runtime/engine.ts";
import { runCommand } from "../../../runtime/lib/command.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { snapshotLayers } from "../../../runtime/oci/rootfs.ts";
import type { EngineContext } from "../../../runtime/container/context.ts";
import { removeKeptDisks } from "../../../runtime/container/kept_disks.ts";
import { DISK_IMAGE, OwnDisks } from "../../../runtime/container/own_disks.ts";
import { findSnapshot, prepareSnapshot } from "../../../runtime/container/snapshot.ts";
import { assertClean, EngineBench } from "../../../runtime/container/testing.ts";

const MIB = 1 << 20;
const diskBytes = 16 * MIB;
/** Takes all inodes and blocks, and prints the number of its files and the size of the large one in MiB. */
const FILL = "{ n=0; true >/big; while true >/tmp/$n; do n=$((n + 1)); done; cat /dev/zero >>/big; } 2>&-; " +
  "echo $n $(($(busybox stat -c %s /big) >> 20))";

/** Runs a shell script in a container; returns its output. */
async function shell(bench: EngineBench, id: string, script: string): Promise<string> {
  await using session = await bench.engine.exec(id, { args: ["sh", "-c", script] });
  let text = "";
  for await (const { data } of session.output) text += new TextDecoder().decode(data);
  await session.exitCode;
  return text.trim();
}

async function run(program: string, ...args: string[]): Promise<string> {
  const { code, stdout, stderr } = await runCommand({ program, args, timeoutMs: 60_000 });
  assert.equal(code, 0, stderr);
  return stdout;
}

async function assertBounded(bench: EngineBench, id: string): Promise<void> {
  const [files, mib] = (await shell(bench, id, FILL)).split(" ").map(Number);
  assert.ok(files > 2_000 && files < 2_048 && mib >= 10 && mib < 16, `${files} files, ${mib} MiB`);
}

for (const { name, binDir } of await containerdVersions()) {
  Deno.test(`a container's own disk is a bound, and restarts when full (${name})`, async () => {
    await using bench = await EngineBench.start({ binDir });
    const id = bench.id();
    await bench.engine.create(bench.spec(id, { diskBytes }));
    await shell(bench, id, "echo row >/table");
    const rounds = ["retire", ...binDir === undefined ? ["nothing", "agent without user namespaces"] : []];
    for (const between of rounds) {
      await assertBounded(bench, id);
      assert.equal((await bench.engine.ownDiskLevel(id))?.free.inodes, 0);
      await bench.engine.end(id, { graceMs: 0 });
      if (between !== "nothing") {
        await bench.engine.retire(id);
        await until("the device is free", () => loopDevices(bench.containerd.dir).length === 0);
      }
      bench.hasUserNamespaces = between !== "agent without user namespaces";
      await (await bench.newAgent()).collectGarbage();
      // As for a workload that sleeps.
      assert.equal((await bench.engine.prepare(id)).isDiskNew, undefined);
      await bench.engine.start(id);
      assert.equal(await shell(bench, id, "busybox rm /big /tmp/0 && cat /table"), "row", between);
    }
    await bench.engine.remove(id, { graceMs: 0 });
    await assertClean(bench, "a container had its own disk");
  });
}

Deno.test("a container's own disk leaves nothing behind", async (t) => {
  await using bench = await EngineBench.start();
  const context = { client: bench.client, snapshotter: "overlayfs", log: silentLog };
  const imageOf = async (key: string) =>
    `${snapshotLayers((await findSnapshot(context, key))!)![0]}/${DISK_IMAGE}`;

  await t.step("after a failed creation, and if the node has no room", async () => {
    for (const failing of ["network", "start"]) {
      bench.observe = (_operation, step) => assert.notEqual(step, failing);
      await assert.rejects(bench.engine.create(bench.spec(bench.id(), { diskBytes })));
    }
    bench.observe = undefined;
    await assert.rejects(bench.engine.create(bench.spec(bench.id(), { diskBytes: 2 ** 50 })), {
      code: "exhausted",
    });
    await assertClean(bench, "creations failed");
  });

  await t.step("that is removed, or left by an agent that was killed before the start", async () => {
    const [started, left] = [0, 1].map(() => bench.spec(bench.id(), { diskBytes }));
    await bench.engine.create(started);
    const stuck = Promise.withResolvers<void>();
    bench.observe = (_operation, step) => step === "start" ? new Promise(() => stuck.resolve()) : undefined;
    void bench.engine.create(left);
    await stuck.promise;
    bench.observe = undefined;
    await bench.engine.collectGarbage();
    await assertBounded(bench, started.id);
    const image = await imageOf(started.id);
    assert.ok(Deno.statSync(image).blocks! * 512 >= diskBytes, "its space is allocated");
    await bench.engine.remove(started.id, { graceMs: 0 });
    assert.ok(!existsSync(image), "its space is free at once");
    await (await bench.newAgent()).collectGarbage();
    await assertClean(bench, "the agent was killed");
  });

  await t.step("if it is damaged or missing, which is reported, or kept to be read", async () => {
    const id = bench.id();
    const { engine } = bench;
    await engine.create(bench.spec(id, { diskBytes }));
    await engine.end(id, { graceMs: 0 });
    await engine.retire(id);
    await until("the device is free", () => loopDevices(bench.containerd.dir).length === 0);
    const image = await imageOf(id);
    await Deno.writeFile(image, new Uint8Array(MIB));
    await assert.rejects(engine.restart(id), /e2fsck .* repairs a damaged disk/);
    await Deno.remove(image);
    assert.equal((await engine.restart(id)).isDiskNew, true);
    await shell(bench, id, "echo row >/table");
    // ext4 sets space aside for each CPU that writes a small file.
    await shell(
      bench,
      id,
      "for cpu in 1 2; do busybox taskset $cpu busybox dd if=/table of=/$cpu conv=fsync; done",
    );
    await engine.setLabels(id, { [KEEP_DISK_LABEL]: "kept" });
    await engine.remove(id, { graceMs: 0 });
    await until("the device is free", () => loopDevices(bench.containerd.dir).length === 0);
    assert.ok(Deno.statSync(image).blocks! * 512 < diskBytes / 2, "its unused space is free");
    assert.equal(await run("debugfs", "-R", "cat /layer/fs/table", image), "row\n");
    assert.equal(await removeKeptDisks(context, { nowMs: Date.now() + KEPT_DISK_MS }), 1);
    await assertClean(bench, "a kept disk expired");
  });
});

Deno.test("an own disk works on a full btrfs, with a snapshot that is a plain directory", async () => {
  await using undo = new AsyncDisposableStack();
  const dir = await Deno.makeTempDir({ prefix: "hc-btrfs-" });
  undo.defer(() => Deno.remove(dir, { recursive: true }));
  const [image, host, root] = ["image", "host", "root"].map((name) => `${dir}/${name}`);
  await run("truncate", "--size=128M", image);
  await run("mkfs.btrfs", "-q", image);
  await run("mount", "--mkdir", "-o", "loop", image, host);
  undo.defer(async () => void await run("umount", "--lazy", host));
  await Deno.mkdir(`${host}/snapshot/bin`, { recursive: true });
  const disks = new OwnDisks(dir, { reserve: 0, log: silentLog });
  undo.defer(() => disks.release("a"));
  const snapshot = [create(MountSchema, { type: "bind", source: `${host}/snapshot`, options: ["rbind"] })];
  // The container's image can have a file of this name, even a link to a file system of the node.
  await run("mkfs.ext4", "-q", "-d", `${host}/snapshot`, `${dir}/other`, "1M");
  await Deno.symlink(`${dir}/other`, `${host}/snapshot/${DISK_IMAGE}`);
  const client = { snapshots: { prepare: () => Promise.resolve({ mounts: snapshot }) } };
  const context = fake<EngineContext>({ client, ownDisks: disks });
  await prepareSnapshot(context, { id: "a", chainId: "", signal: new AbortController().signal });
  const { mounts: [{ options }] } = await disks.open("a", { snapshot, bytes: diskBytes });
  assert(!existsSync(`${dir}/disks/a/bin`), "a file system that the image names is mounted");
  await run("mount", "--mkdir", "-t", "overlay", "-o", options.join(), "overlay", root);
  undo.defer(async () => void await run("umount", "--lazy", root));
  assert.deepEqual([...Deno.readDirSync(root)].map(({ name }) => name), ["bin"]);
  await assert.rejects(run("dd", "if=/dev/zero", `of=${host}/rest`, "bs=1M"), /No space/);
  const write = (mib: number) =>
    run("dd", "if=/dev/zero", `of=${root}/file`, "bs=1M", `count=${mib}`, "conv=fsync");
  for (let round = 0; round < 3; round++) await write(10);
  await assert.rejects(write(16), /No space/);
});
