import assert from "node:assert/strict";
import { EXPORT_PORTS } from "../../../runtime/mirror/requirements.ts";
import { fake } from "../../../tests/support/fake.ts";
import { CopyFiles, type CopyFilesOptions } from "./copy_files.ts";

Deno.test("a node whose mirrors have all ports takes no further one; a primary needs none", async () => {
  await using undo = new AsyncDisposableStack();
  const dir = undo.adopt(Deno.makeTempDirSync(), (dir) => Deno.remove(dir, { recursive: true }));
  const idOf = (n: number) => `${n}`.padStart(16, "0"), held = new Set([idOf(0)]);
  const copy = (id: string) => ({
    create: () => Promise.resolve(),
    mirror: { state: () => Promise.resolve({ kind: held.has(id) ? "closed" : "open" } as const) },
  });
  const files = await CopyFiles.open(
    fake<CopyFilesOptions>({ blocks: { copy, active: () => Promise.resolve([]) }, store: { dir } }),
  );
  for (const n of EXPORT_PORTS.keys()) {
    await files.create({ id: idOf(n), volumeId: idOf(n), generation: 1, epoch: 1 }, { sizeBytes: 1 });
  }
  assert.deepEqual([(await files.portUse()).used, await files.portRefusal()], [193, undefined]);
  held.clear();
  assert.match((await files.portRefusal())!, /all 194 ports for mirrors are in use; add a node/);
});
