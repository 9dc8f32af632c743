import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { run } from "../context.ts";
import { copyNodes } from "../testing/qemu_nodes.ts";
import { FULL_SPEED } from "../testing/store_node.ts";

const FILE_BYTES = 8 << 20;

Deno.test("a mirror that has missed a trim of many GiB gets holes by the bitmap", async () => {
  await using nodes = await copyNodes(2, { hasOwnDisks: false, paths: ["fast", "fast"] });
  const [a, b] = nodes, { holder } = a.copy;
  for (const node of nodes) await node.copy.create({ sizeBytes: 20 * 2 ** 30, isBlank: node === b });
  await holder.catchUp(b, FULL_SPEED);
  await a.mount([b]);
  // The files then lie behind the part of the bitmap that one request reads.
  await run(["fallocate", "-l", "9G", `${a.data}/deleted`]);
  await Deno.writeFile(`${a.data}/deleted`, randomBytes(FILE_BYTES), { append: true });
  await holder.flush();
  await holder.serve([]);
  await Deno.writeFile(`${a.data}/kept`, randomBytes(FILE_BYTES / 8));
  await holder.flush();
  await Deno.remove(`${a.data}/deleted`);
  await holder.flush();
  await run(["fstrim", a.data]);

  const before = await b.copy.usage();
  b.asked = { writtenBytes: 0, checksums: 0 };
  await holder.catchUp(b, FULL_SPEED);
  await holder.serve([b]);
  assert.equal(b.asked.checksums, 0);
  assert.ok(b.asked.writtenBytes < FILE_BYTES / 2, `${b.asked.writtenBytes}`);
  assert.ok((await b.copy.usage()).allocatedBytes < before.allocatedBytes - FILE_BYTES / 2);
  assert.deepEqual(await holder.compare(b, FULL_SPEED), []);
});
