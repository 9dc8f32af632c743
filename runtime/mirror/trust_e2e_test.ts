import assert from "node:assert/strict";
import { existsSync, readdirSync } from "node:fs";
import { DEADLINE_MS } from "../../tests/support/until.ts";
import { ForeignTrees } from "../files/foreign_trees.ts";
import { LayerFiles } from "../oci/layer_files.ts";
import { fillIfEmpty, seedFile } from "../volumes/fill.ts";
import { run } from "./context.ts";
import { copyNodes } from "./testing.ts";

const sizeBytes = 16 << 20;

Deno.test("links in a copy's file system lead its holder to no folder of the node", async () => {
  await using nodes = await copyNodes(1, { hasOwnDisks: false });
  const [node] = nodes, { holder } = node.copy, outside = `${node.site.dir}/outside`;
  const edit = (request: string) => run(["debugfs", "-w", "-R", request, node.image]);
  await Deno.mkdir(outside);
  await Deno.writeTextFile(`${outside}/marker`, "");
  await node.copy.create({ sizeBytes });

  await edit(`symlink data ${outside}`);
  await assert.rejects(node.mount([]), /"data" in its file system is not a directory/);
  assert.equal(existsSync(`${node.data}/marker`), false);
  assert.deepEqual(await holder.check(DEADLINE_MS), { kind: "unmounted" });

  await edit("rm data");
  await edit(`symlink grow ${outside}/created`);
  await node.mount([]);
  await holder.grow(2 * sizeBytes, []);
  assert.deepEqual(readdirSync(outside), ["marker"]);
  await run(["findmnt", "--options", "+nosuid,+nodev", node.data]);
});

Deno.test("a mirrored volume gets its first files through its opened directory", async () => {
  await using nodes = await copyNodes(1, { hasOwnDisks: false });
  const [node] = nodes, { dir } = node.site, draft = `${dir}/draft`;
  await node.copy.create({ sizeBytes });
  await node.mount([]);
  for (const path of ["layer/www/pages", "outside"]) await Deno.mkdir(`${dir}/${path}`, { recursive: true });
  using trees = new ForeignTrees();
  using layerFiles = new LayerFiles();
  using volume = trees.openRoot(node.data);
  using part = volume.openOrCreate("part");
  await Deno.rename(`${node.data}/part`, `${node.data}/renamed`);
  await Deno.symlink(`${dir}/outside`, `${node.data}/part`);

  await fillIfEmpty(part, { layers: [`${dir}/layer`], source: "/www", layerFiles, draft });
  const file = {
    target: "/marker",
    data: new Uint8Array(1),
    uid: 0,
    gid: 0,
    mode: 0o644,
    isDirectory: false,
  };
  await seedFile(part, { name: "marker", file, draft });
  await assert.rejects(seedFile(volume, { name: "part/marker", file, draft }), { code: "invalid" });
  assert.deepEqual(readdirSync(`${node.data}/renamed`).sort(), [".marker.deployed", "marker", "pages"]);
  assert.deepEqual(readdirSync(`${dir}/outside`), []);
});
