import assert from "node:assert/strict";
import { spawnRequest } from "../../cluster/state/core/testing.ts";
import { LocalNode, type LocalNodeOptions } from "./local_node.ts";

Deno.test("a node that is cordoned while it copies volumes does not start the workload", async () => {
  const deeds: string[] = [];
  const durable = { isCordoned: false };
  const hold = { generation: 2, [Symbol.asyncDispose]: () => Promise.resolve(void deeds.push("released")) };
  const node = new LocalNode({
    durable,
    core: { isStopped: () => false },
    manager: { list: () => [], spawn: () => deeds.push("started") },
    receiver: {
      receive() {
        durable.isCordoned = true;
        return Promise.resolve(hold);
      },
    },
  } as unknown as LocalNodeOptions);
  const start = node.start(spawnRequest(), { id: "w", generation: 2, dataFrom: "a" });
  await assert.rejects(start, { message: "Cannot take the workload: the node is cordoned" });
  assert.deepEqual(deeds, ["released"]);
});

Deno.test("a workload that has moved with its volumes is reported as taken over", async () => {
  const workload = { id: "w", health: { status: "starting" }, spec: { mounts: [] } };
  const hold = { generation: 2, [Symbol.asyncDispose]: () => Promise.resolve() };
  const node = new LocalNode({
    nodeName: "b",
    durable: { isCordoned: false },
    core: { isStopped: () => false },
    manager: { list: () => [], spawn: () => Promise.resolve(), get: () => workload, url: () => "" },
    receiver: { receive: () => Promise.resolve(hold) },
  } as unknown as LocalNodeOptions);
  const { tookVolumes } = await node.start(spawnRequest(), { id: "w", generation: 2, dataFrom: "a" });
  assert.equal(tookVolumes, true);
});
