import assert from "node:assert/strict";
import { loopDevices } from "../../tests/support/disk.ts";
import { until } from "../../tests/support/until.ts";
import { syncDirectory } from "../lib/files.ts";
import { run } from "./context.ts";
import { MIN_COPY_BYTES } from "./contract.ts";
import { copyNodes } from "./testing/qemu_nodes.ts";
import { FULL_SPEED } from "./testing/store_node.ts";

/** A flush would write the data that the test leaves unsynced. */
const NO_FLUSHES = { flushMs: 3_600_000, checkpointMs: Infinity };
const [OLD, NEW] = ["old".repeat(1_000), "new".repeat(1_000)];

Deno.test("a failover leaves no zeros in files that were not synced", async (t) => {
  await using nodes = await copyNodes(2, { hasOwnDisks: false });
  const [a, b] = nodes;
  for (const node of nodes) node.restartAgent(NO_FLUSHES);
  for (const node of nodes) {
    await node.copy.create({ sizeBytes: MIN_COPY_BYTES, isBlank: node !== a, journalsByInode: node === a });
  }
  await a.copy.primary.resync(b, FULL_SPEED);

  const cases = [
    { name: "ordered", dataMode: "ordered", dir: "plain", keepsLog: false },
    { name: "journaled", dataMode: "journaled", dir: "shared", keepsLog: true },
    { name: "by inode", dataMode: "by-inode", dir: "uploads", keepsLog: true },
    { name: "by inode, in an exempt directory", dataMode: "by-inode", dir: "db", keepsLog: false },
  ] as const;
  for (const { name, dataMode, dir, keepsLog } of cases) {
    await t.step(name, async () => {
      await a.mount([b], { dataMode });
      assert.equal((await a.copy.primary.fileSystem())?.dataMode, dataMode);
      const files = `${a.data}/${dir}`;
      await (dir === "db" ? a.copy.primary.createExempt(dir) : Deno.mkdir(files));
      for (const name of ["state", "log"]) await Deno.writeTextFile(`${files}/${name}`, OLD);
      await a.copy.primary.flush();

      // While the mirror is stopped, the journal's commit begins before the write of the new content has ended.
      const inFlight = `/sys/block/${loopDevices(a.site.dir)[0]}/inflight`;
      const pendingWrites = () => Number(Deno.readTextFileSync(inFlight).trim().split(/\s+/)[1]);
      await Deno.writeTextFile(`${files}/log`, NEW, { append: true });
      await Deno.writeTextFile(`${files}/draft`, NEW);
      await b.kill("export", "SIGSTOP");
      await Deno.rename(`${files}/draft`, `${files}/state`);
      const writesBefore = pendingWrites();
      const committed = syncDirectory(files);
      await until("the commit has begun", () => pendingWrites() > writesBefore);
      await b.kill("export", "SIGCONT");
      await committed;
      await a.copy.primary.abort();

      // The other mode replays the journal, as after a failover to a node that runs an earlier release.
      await b.mount([], { dataMode: dataMode === "ordered" ? "journaled" : "ordered" });
      assert.equal(await Deno.readTextFile(`${b.data}/${dir}/state`), NEW);
      if (keepsLog) assert.equal(await Deno.readTextFile(`${b.data}/${dir}/log`), OLD + NEW);
      await b.copy.primary.unmount();
      await b.copy.primary.resync(a, FULL_SPEED);
    });
  }

  const { primary } = a.copy;
  const modeWith = async (journaledPaths: string[]) => {
    await a.mount([b], { dataMode: "by-inode", journaledPaths });
    const { dataMode } = (await primary.fileSystem())!;
    await primary.unmount();
    return dataMode;
  };

  await t.step("a writer of an exempt directory gets data=journal, also after a rename", async () => {
    assert.equal(await modeWith(["/uploads", "/missing"]), "by-inode");
    assert.equal(await modeWith(["/"]), "journaled");
    // As in release 0.5.0, which knows nothing of exempt directories.
    await a.mount([b], { dataMode: "journaled" });
    await Deno.rename(`${a.data}/db`, `${a.data}/uploads/db.old`);
    await primary.unmount();
    assert.equal(await modeWith(["/uploads"]), "journaled");
    await a.mount([b], { dataMode: "by-inode" });
    for (const path of ["/uploads/db.old", "/uploads/db.old/log", "/uploads/db.old/missing"]) {
      assert.ok(!await primary.areJournaled([path]), path);
    }
    await Deno.remove(`${a.data}/uploads/db.old`, { recursive: true });
    assert.ok(await primary.areJournaled(["/"]));
  });

  await t.step("an empty directory is exempted, and keeps its attributes", async () => {
    const path = `${a.data}/db`;
    await Deno.mkdir(path);
    await Deno.chown(path, 999, 998);
    await Deno.chmod(path, 0o2750);
    await primary.exemptIfEmpty("/db");
    assert.ok(!await primary.areJournaled(["/db"]));
    const { uid, gid, mode } = await Deno.stat(path);
    assert.deepEqual([uid, gid, mode! & 0o7777], [999, 998, 0o2750]);
  });

  await t.step("a directory stays journaled if it has files, is mounted, or is behind a link", async () => {
    for (const name of ["source", "point", "target/db"]) {
      await Deno.mkdir(`${a.data}/${name}`, { recursive: true });
    }
    await Deno.symlink("target", `${a.data}/link`);
    await run(["mount", "--bind", `${a.data}/source`, `${a.data}/point`]);
    try {
      for (const path of ["/", "/uploads", "/source", "/link", "/link/db"]) await primary.exemptIfEmpty(path);
    } finally {
      await run(["umount", `${a.data}/point`]);
    }
    await primary.exemptIfEmpty("/source");
    await primary.createExempt("/link/new");
    assert.ok(await primary.areJournaled(["/uploads", "/source", "/target"]));
    assert.equal(await Deno.readTextFile(`${a.data}/uploads/log`), OLD + NEW);
    await assert.rejects(Deno.stat(`${a.data}/target/new`), Deno.errors.NotFound);
  });

  await t.step("a volume that journals by inode still does so after it has grown", async () => {
    await primary.grow(2 * MIN_COPY_BYTES, [b]);
    assert.equal((await primary.fileSystem())?.dataMode, "by-inode");
    await primary.unmount();
    assert.equal(await modeWith(["/uploads"]), "by-inode");
    assert.equal(await modeWith(["/"]), "journaled");
  });

  await t.step("a journaled volume takes direct I/O and preallocation, and grows", async () => {
    await a.mount([b], { dataMode: "journaled" });
    await run(["fallocate", "--length", "1M", `${a.data}/table`]);
    await run([
      "dd",
      "if=/dev/urandom",
      `of=${a.data}/table`,
      "bs=16k",
      "count=4",
      "oflag=direct",
      "conv=notrunc,fsync",
    ]);
    await a.copy.primary.grow(3 * MIN_COPY_BYTES, [b]);
    assert.equal((await a.copy.primary.fileSystem())?.dataMode, "journaled");
  });

  await t.step("a snapshot of a journaled volume has the latest data", async () => {
    const { signal } = FULL_SPEED;
    await using snapshot = await a.copy.primary.prepareSnapshot(signal);
    await Deno.writeTextFile(`${a.data}/state`, OLD);
    await snapshot.take(signal);
    await Deno.writeTextFile(`${a.data}/state`, NEW);
    assert.equal(await Deno.readTextFile(`${await snapshot.open()}/data/state`), OLD);
    await snapshot.verify();
  });

  await t.step("an image without flags, as 0.5.0 creates it, gets data=journal", async () => {
    await primary.unmount();
    await Deno.remove(a.image);
    await a.copy.create({ sizeBytes: MIN_COPY_BYTES });
    await a.mount([], { dataMode: "by-inode" });
    assert.equal((await primary.fileSystem())?.dataMode, "journaled");
    await primary.createExempt("/db");
    await assert.rejects(Deno.stat(`${a.data}/db`), Deno.errors.NotFound);
  });
});
