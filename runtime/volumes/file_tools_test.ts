import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { treeUsage, volumeSizes } from "./file_tools.ts";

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
