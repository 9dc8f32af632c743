import assert from "node:assert/strict";
import { DiskNode } from "../../support/disk_node.ts";
import { expectVersion, identityFiles, loadBaseImage, WRITES } from "../../faults/confirmed_writes.ts";

Deno.test("what a node has confirmed survives a power cut", async (t) => {
  await using node = await DiskNode.create({ flags: ["--profile", "lan"] });
  await t.step("the files of its first start", async () => {
    const before = identityFiles(await node.powerOn());
    await node.powerCut();
    assert.deepEqual(identityFiles(await node.powerOn()), before);
  });
  await t.step("an application, its volume, a secret and an image", async () => {
    const { agent } = node;
    await loadBaseImage(agent);
    // The image is last, because other commands may sync the whole file system.
    const writes = [WRITES["deploy"], WRITES["secret set"], WRITES["image load"]];
    for (const write of writes) await agent.ok(...await write.prepare(agent, 2));
    await node.powerCut();
    await node.powerOn();
    for (const write of writes) await expectVersion(node.agent, write, [2]);
  });
});
