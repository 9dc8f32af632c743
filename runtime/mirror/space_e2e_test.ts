import assert from "node:assert/strict";
import { until } from "../../tests/support/until.ts";
import { diskLevelOf } from "../kernel/disk_level.ts";
import { sleep } from "../lib/async.ts";
import { run } from "./context.ts";
import { copyNodes } from "./testing/qemu_nodes.ts";
import { FULL_SPEED } from "./testing/store_node.ts";
import { imageUsage, packFiles, volumeSize } from "../volumes/file_tools.ts";

const [MIB, GIB] = [2 ** 20, 2 ** 30];

Deno.test("a volume that is larger than its disks takes only the space of its data", async (t) => {
  await using nodes = await copyNodes(2, { hasOwnDisks: true });
  const [a, b] = nodes, { primary } = a.copy, disk = b.site.disk!.path;
  const taken = async () => (await a.copy.usage()).allocatedBytes;
  const write = (name: string, mib: number) =>
    run(["dd", "if=/dev/urandom", `of=${a.data}/${name}`, "bs=1M", `count=${mib}`, "conv=fsync"]);
  for (const node of nodes) await node.copy.create({ sizeBytes: 16 * GIB, isBlank: node !== a });
  await a.mount([]);

  await t.step("a growth writes no inode tables", async () => {
    if (!await primary.grow(18 * GIB, [])) {
      await primary.unmount();
      await a.mount([]);
    }
    assert.ok((await primary.fileSystem())!.filledBytes >= 18 * GIB);
    assert.ok(await taken() < 16 * MIB);
  });

  await t.step("new files take the place of deleted ones", async () => {
    const before = await taken();
    for (let file = 0; file < 6; file++) {
      await write(`${file}`, 2);
      // Beyond a block group, without the cost of writing it.
      await run(["fallocate", "-l", "200M", `${a.data}/${file}`]);
      await Deno.remove(`${a.data}/${file}`);
      await primary.flush();
    }
    assert.ok(await taken() - before < 8 * MIB);
  });

  await t.step("the space of deleted files is reported unless it is given back", async () => {
    await write("dump", 4);
    const before = await a.copy.deletedSpace!();
    await Deno.remove(`${a.data}/dump`);
    await primary.flush();
    if ((await primary.dataPath())!.kind === "one-trip") return assert.equal(before, undefined);
    assert.ok((await a.copy.deletedSpace!())!.deletedBytes >= before!.deletedBytes + 3 * MIB);
  });

  await t.step("its usage is known without a visit of its files", async () => {
    const before = (await imageUsage(a.data))!;
    assert.ok(before.bytes < 4 * MIB);
    await write("unseen", 2);
    {
      using _open = await Deno.open(`${a.data}/unseen`);
      await Deno.remove(`${a.data}/unseen`);
      assert.equal(await volumeSize(a.data), before.bytes + 2 * MIB);
      assert.equal((await imageUsage(a.data))!.inodes, before.inodes + 1);
    }
    assert.deepEqual(await imageUsage(a.data), before);
    assert.equal(await imageUsage(`${disk}/lost+found`), undefined);
  });

  await t.step("a program of the agent that reads the files does not spoil an unmount", async () => {
    await write("read", 1);
    const archive = packFiles(a.data, FULL_SPEED.signal);
    await archive.next();
    const isClean = await primary.unmount();
    await assert.rejects(Array.fromAsync(archive), /interrupted/);
    assert.ok(isClean);
    await a.mount([]);
  });

  await t.step("a limit holds for root too, and can be raised", async () => {
    const allocate = () => run(["fallocate", "-l", "100M", `${a.data}/allocated`]);
    await primary.limit({ filesBytes: 64 * MIB, imageBytes: Infinity });
    await assert.rejects(allocate(), { code: "exhausted" });
    await primary.limit({ filesBytes: GIB, imageBytes: Infinity });
    await allocate();
  });

  await t.step(
    "a limit for the image counts the page cache, but no space that is only reserved",
    async () => {
      const { allocatedBytes, level } = await a.copy.usage();
      const limits = { filesBytes: GIB, imageBytes: allocatedBytes + 16 * MIB };
      const fill = (name: string) =>
        run(["dd", "if=/dev/urandom", `of=${a.data}/${name}`, "bs=1M", "count=40"]);
      await primary.limit(limits);
      assert.deepEqual((await a.copy.usage()).level, level);
      await write("fits", 4);
      for (const name of ["cached", "more"]) {
        await assert.rejects(fill(name), { code: "exhausted" });
        await primary.limit(limits);
      }
      await primary.flush();
      assert.ok(await taken() < limits.imageBytes + 2 * MIB);
      for (const name of ["fits", "cached", "more"]) await Deno.remove(`${a.data}/${name}`);
      await primary.limit({ filesBytes: GIB, imageBytes: Infinity });
    },
  );

  await t.step("a mount can give the space of deleted files back to all disks", async () => {
    await primary.resync(b, FULL_SPEED);
    await primary.serve([b]);
    for (const name of ["before", "deleted", "after"]) await write(name, name === "deleted" ? 12 : 1);
    const kept = () => Promise.all(["before", "after"].map((name) => Deno.readFile(`${a.data}/${name}`)));
    const allTaken = () => Promise.all(nodes.map(async ({ copy }) => (await copy.usage()).allocatedBytes));
    const [files, before] = [await kept(), await allTaken()];
    await Deno.remove(`${a.data}/deleted`);
    await primary.flush();
    await primary.abort();
    await a.mount([b], { trims: true });
    assert.ok(primary.hasSkippedTrim, "its journal had to be replayed");
    assert.ok(await primary.unmount());
    await a.mount([b], { trims: true });
    assert.ok(!primary.hasSkippedTrim);
    for (const [at, bytes] of (await allTaken()).entries()) assert.ok(bytes < before[at] - 10 * MIB);
    assert.deepEqual([await kept(), await primary.compare(b, FULL_SPEED)], [files, []]);
    await primary.serve([]);
  });

  await t.step("below half of the reserve, a mirror grows only a little, without an agent too", async () => {
    b.restartAgent({ diskReserve: 0.8 });
    await primary.resync(b, FULL_SPEED);
    await primary.serve([b]);
    const { free, total } = await diskLevelOf(disk);
    await run(["fallocate", "-l", String(Math.floor(free.bytes - 0.4 * total.bytes) - MIB), `${disk}/other`]);
    await write("small", 3);
    await sleep(1_000);
    assert.deepEqual(await b.copy.mirror.state(), { kind: "open" });
    await Promise.all([
      write("first", 32),
      until("the export stops", async () => (await b.copy.mirror.state()).kind === "failed")
        .finally(() => primary.serve([])),
    ]);
    assert.deepEqual(await b.copy.mirror.state(), { kind: "failed", reason: "its disk is full" });
    await write("second", 1);
    await assert.rejects(primary.resync(b, FULL_SPEED), /its disk is full/);
    await Deno.remove(`${disk}/other`);
    await b.site.disk!.sync();
    await primary.resync(b, FULL_SPEED);
    await primary.serve([b]);
    assert.deepEqual(await primary.compare(b, FULL_SPEED), []);
  });
});
