import assert from "node:assert/strict";
import { openStoppedRoot } from "./stopped_root.ts";

Deno.test("the root of an ended container has its files", async (t) => {
  await using stack = new AsyncDisposableStack();
  const top = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const layers = Array.from({ length: 40 }, (_, index) => `${top}/snapshots/${index}/fs`);
  for (const [index, layer] of layers.entries()) {
    await Deno.mkdir(`${layer}/data`, { recursive: true });
    await Deno.writeTextFile(`${layer}/file-${index}`, "");
  }
  await Deno.mkdir(`${top}/volume`);
  await Deno.writeTextFile(`${top}/volume/report`, "the result");
  const snapshotOf = (directories: string[]) => [
    { type: "overlay", source: "overlay", options: [`lowerdir=${directories.join(":")}`] },
  ];

  await t.step("those of a volume", async () => {
    const mounts = [{ base: top, subpath: "volume", destination: "/data" }];
    using root = await openStoppedRoot({ snapshot: snapshotOf(layers.slice(0, 2)), mounts });
    const archive = root.pack("/data", { args: ["-cf", "-", "report"], name: "report" });
    assert.match(await new Response(ReadableStream.from(archive)).text(), /the result/);
  });

  await t.step("those of an image with many layers", async () => {
    using root = await openStoppedRoot({ snapshot: snapshotOf(layers), mounts: [] });
    for (const index of layers.keys()) assert.equal((await root.stat(`/file-${index}`)).isFile, true);
  });
});
