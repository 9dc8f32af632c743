import assert from "node:assert/strict";
import { backUpDirectories } from "../../../agent/storage/backups/directory_backup.ts";
import { RepositoryStore } from "../../../agent/storage/backups/repository_store.ts";
import { Restic } from "../../../agent/storage/backups/restic.ts";
import { packFiles, unpackFiles } from "../../../runtime/volumes/file_tools.ts";
import { MIN_SPARSE_BYTES } from "../../../runtime/volumes/holes.ts";
import { LiveCopy } from "../../../runtime/volumes/live_copy.ts";
import { FileReceiver } from "../../../runtime/volumes/rsync.ts";
import { VolumeStore } from "../../../runtime/volumes/mod.ts";
import { TestDisk } from "../../support/disk.ts";
import { sender } from "../../support/local_transfer.ts";
import { assertSameTree, type FileFacts, RandomFiles, type Tree } from "../../support/random_files.ts";

const { signal } = new AbortController();
/** First and last seed, from `HYPERCORE_SEEDS=FIRST-LAST` or `HYPERCORE_SEEDS=SEED`. */
const SEEDS = Deno.env.get("HYPERCORE_SEEDS")?.split("-").map(Number);

interface Scene {
  seed: number;
  /** The program that has filled `dir/data`. */
  files: RandomFiles;
  dir: string;
  /** The disk for the copy. */
  target: TestDisk;
}

/** Defines a test with a step for each seed. */
function seeded(name: string, quickSeeds: number[], run: (scene: Scene) => Promise<void>): void {
  const [first, last = first] = SEEDS ?? [];
  const seeds = SEEDS ? Array.from({ length: last - first + 1 }, (_, i) => first + i) : quickSeeds;
  Deno.test(name, async (test) => {
    for (const seed of seeds) {
      await test.step(`seed ${seed}`, async () => {
        await using source = await TestDisk.create({ sizeBytes: 256 << 20 });
        await using target = await TestDisk.create({ sizeBytes: 256 << 20 });
        await Deno.mkdir(`${source.path}/data`);
        await using files = new RandomFiles(`${source.path}/data`, seed);
        await files.change(250);
        await run({ seed, files, dir: source.path, target });
      });
    }
  });
}

/** Creates a volume as imports and restores do, and returns what a power failure leaves of it. */
async function created({ files, target }: Scene, fill: (dir: string) => Promise<void>): Promise<Tree> {
  const store = new VolumeStore(`${target.path}/volumes`);
  await store.create({ name: "pg", createdAtMs: 1, workload: "", target: "" }, fill);
  target.cutPower();
  await target.restorePower();
  return await files.describe(store.dataPath("pg"));
}

seeded("a move copies files exactly, however they change meanwhile", [1, 2, 3, 4, 24], async (scene) => {
  const { dir, files, seed, target } = scene;
  const copy = `${target.path}/copy`;
  await Deno.mkdir(copy);
  // The second move finds the copy of the first, as after a failure.
  for (let move = 1; move <= 2; move++) {
    const receiver = new FileReceiver(copy, sender(dir), { isCompressed: (seed + move) % 2 === 0 });
    for (let pass = 0; pass <= seed % 3; pass++) {
      if (seed % 2 === 0) await files.keepChanging();
      await receiver.receive({ isFinal: false, signal });
      await files.change(30);
    }
    await receiver.receive({ isFinal: true, signal });
    target.cutPower();
    await target.restorePower();
    assertSameTree(await files.describe(copy), await files.describe());
    await files.change(30);
  }
});

seeded("a conversion copies files exactly, however they change meanwhile", [1, 2, 3, 4], async (scene) => {
  const { files, seed } = scene, target = `${scene.target.path}/copy`, visits = new Set<string>();
  await Deno.mkdir(target);
  for (let round = 0; round < 8 || (!visits.has("changed") && round < 40); round++) {
    // With many hard links, each last pass would visit all files.
    if (round === 2) {
      await new Deno.Command("find", { args: [files.path, "!", "-type", "d", "-links", "+1", "-delete"] })
        .output();
    }
    using copy = new LiveCopy(files.path, { target });
    {
      await using writer = new RandomFiles(files.path, 100 * seed + round);
      if (round === 0) await writer.keepChanging();
      await copy.prepare(signal);
      await writer.change(8);
    }
    visits.add(await copy.finish(signal));
    scene.target.cutPower();
    await scene.target.restorePower();
    assertSameTree(await files.describe(target), await files.describe());
  }
  assert(visits.has("changed"));
});

Deno.test("the files of a move inherit no ACL that their originals lack", async () => {
  await using disk = await TestDisk.create({ sizeBytes: 32 << 20 });
  const [data, copy] = [`${disk.path}/data`, `${disk.path}/copy`];
  for (const path of [data, copy]) await Deno.mkdir(path);
  await using files = new RandomFiles(data, 1);
  const python = async (code: string) => {
    const args = ["-c", `import os, struct\n${code}`];
    assert((await new Deno.Command("/usr/bin/python3", { args, cwd: data }).output()).success);
  };
  await python(`
entries = [(1, 7, -1), (2, 5, 1000), (4, 7, -1), (16, 7, -1), (32, 0, -1)]
os.mkdir("shared", 0o1770)
for name in "access", "default":
    os.setxattr("shared", f"system.posix_acl_{name}", struct.pack("<I" + 5 * "HHi", 2, *sum(entries, ())))`);
  const receiver = new FileReceiver(copy, sender(disk.path));
  await receiver.receive({ isFinal: false, signal });
  assertSameTree(await files.describe(copy), await files.describe());
  for (const create of ["mkdir", "mkfifo"]) {
    await python(`os.${create}("new"); os.rename("new", "shared/${create}")`);
    await receiver.receive({ isFinal: true, signal });
    assertSameTree(await files.describe(copy), await files.describe());
  }
});

seeded("a pass that breaks off while the workload runs is repeated", [1], async ({ dir, files, target }) => {
  const copy = `${target.path}/copy`;
  await Deno.mkdir(copy);
  // The files of some seeds are too small to reach the break.
  await Deno.writeFile(`${files.path}/large`, crypto.getRandomValues(new Uint8Array(60_000)));
  let passes = 0;
  const receiver = new FileReceiver(copy, async function* (request, signal) {
    const isBroken = ++passes === 1;
    for await (const { stream, startedAtMs } of sender(dir)(request, signal)) {
      const data = async function* () {
        let bytes = 0;
        for await (const part of stream.data()) {
          yield isBroken ? part.subarray(0, 20_000 - bytes) : part;
          bytes += part.length;
          if (isBroken && bytes >= 20_000) throw new Error("broken off");
        }
      };
      yield { stream: { ...stream, data }, startedAtMs };
    }
  });
  await receiver.receive({ isFinal: false, signal });
  assert.equal(passes, 2);
  assertSameTree(await files.describe(copy), await files.describe());
});

seeded("an import has the files of its export", [1, 5, 7], async (scene) => {
  const copy = await created(scene, async (dir) => {
    await Deno.mkdir(`${dir}/data`);
    await unpackFiles(`${dir}/data`, packFiles(scene.files.path, signal), signal);
  });
  assertSameTree(keptBy(byTar, copy), keptBy(byTar, await scene.files.describe()));
});

seeded("a restore has the files of the moment of its backup", [2], async (scene) => {
  const { dir, files } = scene;
  const repository = "pg@0123456789abcdef";
  const restic = new Restic(`${dir}/cache`);
  const stored = new RepositoryStore(`${dir}/backups`, { reserve: 0 }).files(repository);
  const common = { repository, files: stored, password: "secret", signal };
  await restic.run(["init"], common);
  let parent: string | undefined, paused: Tree = {};
  for (let backup = 1; backup <= 2; backup++) {
    await files.keepChanging();
    [parent] = await backUpDirectories([{ ...common, volume: "pg", dir, parent }], {
      restic,
      destination: "nodes",
      isUsed: true,
      nowMs: Date.now,
      signal,
      async whilePaused(work) {
        paused = await files.describe();
        await work(signal);
        await files.change(30);
      },
    });
  }
  const copy = await created(scene, (target) => restic.restore(parent!, { ...common, target }));
  assertSameTree(keptBy(byRestic, copy), keptBy(byRestic, paused));
});

Deno.test("a restore creates nothing beside the files of its volume", async () => {
  await using disk = await TestDisk.create({ sizeBytes: 32 << 20 });
  const [source, target] = [`${disk.path}/source`, `${disk.path}/target`];
  await Deno.mkdir(`${source}/data`, { recursive: true });
  for (const name of ["data/marker", "marker"]) await Deno.writeTextFile(`${source}/${name}`, "");
  const repository = "pg@0123456789abcdef";
  const restic = new Restic(`${disk.path}/cache`);
  const files = new RepositoryStore(`${disk.path}/backups`, { reserve: 0 }).files(repository);
  const common = { repository, files, password: "secret", signal };
  await restic.run(["init"], common);
  const { snapshots: [snapshot] } = await restic.run(["backup", "data", "marker"], {
    access: { readable: [source] },
    ...common,
    cwd: source,
  });
  await restic.restore(snapshot, { ...common, target });
  await Deno.stat(`${target}/data/marker`);
  await assert.rejects(Deno.stat(`${target}/marker`), Deno.errors.NotFound);
});

/** Returns a tree without what docs/reference/workloads.md says is lost: sockets, and the facts that `blur` replaces. */
function keptBy(blur: (file: FileFacts, ownInode: number) => Partial<FileFacts>, tree: Tree): Tree {
  const files = Object.entries(tree).filter(([, { mode }]) => !mode.startsWith("s"));
  return Object.fromEntries(files.map(([path, file], i) => [path, { ...file, ...blur(file, -i) }]));
}

function byTar({ mode, holes }: FileFacts, inode: number): Partial<FileFacts> {
  if (/^[pc]/.test(mode)) return { inode };
  return holes.reduce((sum, [from, to]) => sum + to - from, 0) <= 8_192 ? { holes: [] } : {};
}

function byRestic({ mode, size, content }: FileFacts, inode: number): Partial<FileFacts> {
  if (mode.startsWith("-")) return size < MIN_SPARSE_BYTES ? { holes: [] } : {};
  return /[\x80-\xff]/.test(content) ? { inode, content: "not UTF-8" } : { inode };
}
