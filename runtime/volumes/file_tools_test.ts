import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { directorySizes } from "./directory_sizes.ts";
import { MAX_CONCURRENT_STATS, treeUsage, volumeSize, volumeSizes } from "./file_tools.ts";

const MIB = 1 << 20;

Deno.test("each of several directories gets its own size, and a missing one is empty", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const [small, missing, large] = ["1\ttotal\n", "missing", "total"].map((name) => `${dir}/${name}`);
  for (const [path, bytes] of [[small, MIB], [large, 3 * MIB]] as const) {
    await Deno.mkdir(path);
    await Deno.writeFile(`${path}/file`, randomBytes(bytes));
  }
  await Deno.link(`${large}/file`, `${large}/link`);

  const sizes = await volumeSizes([small, missing, large]);
  assert.deepEqual([small, large].map((path) => Math.floor(sizes.get(path)! / MIB)), [1, 3]);
  assert.equal(sizes.get(missing), 0);
  assert.deepEqual(await treeUsage([small, missing, large]), {
    bytes: sizes.get(small)! + sizes.get(large)!,
    inodes: 4,
  });
  assert.deepEqual(await treeUsage([missing]), { bytes: 0, inodes: 0 });
  assert.deepEqual(await treeUsage([]), { bytes: 0, inodes: 0 });
});

Deno.test("a hard link in another volume does not change a volume's size", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const paths = ["first", "second"].map((name) => `${dir}/${name}`);
  await Deno.writeFile(`${dir}/file`, randomBytes(MIB));
  for (const path of paths) {
    await Deno.mkdir(`${path}/inner`, { recursive: true });
    await Deno.symlink(dir, `${path}/outside`);
    for (const name of ["link", "inner/link"]) await Deno.link(`${dir}/file`, `${path}/${name}`);
  }

  for (const sizes of [await volumeSizes(paths), await directorySizes(paths)]) {
    for (const path of paths) {
      assert.equal(Math.floor(sizes.get(path)! / MIB), 1);
      assert.equal(sizes.get(path), await volumeSize(path));
    }
  }
});

Deno.test("more directories than fit one process keep their sizes, and a vanished one shifts none", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const paths = Array.from({ length: 502 }, (_, index) => `${dir}/${index}`);
  for (const path of paths) await Deno.mkdir(path);
  await Deno.writeFile(`${paths[501]}/file`, randomBytes(MIB));
  const sizes = await directorySizes(paths);
  assert.deepEqual(paths.filter((path) => !(sizes.get(path)! < MIB)), [paths[501]]);

  await Deno.remove(paths[500]);
  assert.deepEqual([...(await directorySizes(paths)).keys()], paths.slice(0, 500));
});

Deno.test("only a few of the directories that find has missed are examined at once", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir));
  const paths = Array.from({ length: 10 * MAX_CONCURRENT_STATS }, (_, index) => `${dir}/${index}`);
  const stat = stack.adopt(Deno.stat, (stat) => void (Deno.stat = stat));
  let [running, most] = [0, 0];
  Deno.stat = (path) => {
    most = Math.max(most, ++running);
    return stat(path).finally(() => running--);
  };

  assert.deepEqual(await volumeSizes(paths), new Map(paths.map((path) => [path, 0])));
  assert.equal(most, MAX_CONCURRENT_STATS);
});
