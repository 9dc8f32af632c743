import assert from "node:assert/strict";
import { TestDisk } from "../../tests/support/disk.ts";
import { sender } from "../../tests/support/local_transfer.ts";
import { assertSameTree, RandomFiles } from "../../tests/support/random_files.ts";
import { LiveCopy } from "./live_copy.ts";
import { FileReceiver } from "./rsync.ts";
import { UnsyncedChanges } from "./sync_changes.ts";

const { signal } = new AbortController();

Deno.test("a last pass is durable without a sync of a whole file system", async ({ step }) => {
  await using source = await TestDisk.create({ sizeBytes: 32 << 20 });
  await using disk = await TestDisk.create({ sizeBytes: 32 << 20 });
  const [cwd, target] = [`${source.path}/data`, `${disk.path}/copy`];
  for (const dir of [cwd, target]) await Deno.mkdir(dir);
  await using files = new RandomFiles(cwd, 1);
  const sh = (script: string) =>
    assert(new Deno.Command("sh", { args: ["-ec", script], cwd }).outputSync().success);
  const change = (name: string) =>
    sh(`echo ${name} >>deep/db; rm deep/old; mkdir -p ${name}/a; echo x >"${name}/a/$(printf '\\377')"
      echo ${name} >deep/old; chmod 750 deep; ln -s db deep/${name}`);
  const assertDurable = async () => {
    disk.cutPower();
    await disk.restorePower();
    assertSameTree(await files.describe(target), await files.describe());
  };
  sh("mkdir deep; echo first >deep/db; echo first >deep/old");

  for (const visited of ["changed", "all"]) {
    await step(`in a live copy that visits ${visited} files`, async () => {
      using copy = new LiveCopy(cwd, { target });
      await copy.prepare(signal);
      change(visited);
      if (visited === "all") sh("ln deep/db linked");
      assert.equal(await countWholeSyncs(async () => assert.equal(await copy.finish(signal), visited)), 0);
      await assertDurable();
    });
  }

  await step("in a move, on both nodes", async () => {
    const receiver = new FileReceiver(target, sender(source.path));
    await receiver.receive({ isFinal: false, signal });
    change("moved");
    assert.equal(await countWholeSyncs(() => receiver.receive({ isFinal: true, signal })), 0);
    await assertDurable();
  });

  await step("also if only a symbolic link has changed", async () => {
    const unsynced = new UnsyncedChanges(target);
    sh(`chown -h 7 deep/moved ${target}/deep/moved`);
    const places = { trees: ["/deep/moved"], directories: [] };
    assert.equal(await countWholeSyncs(() => unsynced.sync(signal, places)), 0);
    await assertDurable();
  });

  await step("but too many changes are synced together", async () => {
    const unsynced = new UnsyncedChanges(target, { maxChanges: 2 });
    sh(`touch ${target}/1 ${target}/2 ${target}/3`);
    assert.equal(await countWholeSyncs(() => unsynced.sync(signal)), 1);
  });
});

Deno.test("on an ext4 without a journal, only a changed symbolic link needs a sync of the file system", async () => {
  await using disk = await TestDisk.create({ sizeBytes: 32 << 20, hasJournal: false });
  const unsynced = new UnsyncedChanges(disk.path);
  await Deno.writeTextFile(`${disk.path}/file`, "data");
  assert.equal(await countWholeSyncs(() => unsynced.sync(signal)), 0);
  await Deno.symlink("file", `${disk.path}/link`);
  assert.equal(await countWholeSyncs(() => unsynced.sync(signal)), 1);
});

/** Returns how often `work` runs the program `sync`, which does nothing meanwhile. */
async function countWholeSyncs(work: () => Promise<unknown>): Promise<number> {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  await Deno.writeTextFile(`${dir}/calls`, "");
  await Deno.writeTextFile(`${dir}/sync`, `#!/bin/sh\necho >>${dir}/calls\n`, { mode: 0o755 });
  const path = stack.adopt(Deno.env.get("PATH")!, (path) => Deno.env.set("PATH", path));
  Deno.env.set("PATH", `${dir}:${path}`);
  await work();
  return (await Deno.readTextFile(`${dir}/calls`)).length;
}
