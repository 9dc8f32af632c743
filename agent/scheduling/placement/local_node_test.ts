import assert from "node:assert/strict";
import { fake } from "../../../tests/support/fake.ts";
import { spawnRequest } from "../../cluster/core/testing.ts";
import { LocalNode, type LocalNodeOptions } from "./local_node.ts";

Deno.test("a node that is cordoned while it copies volumes does not start the workload", async () => {
  const deeds: string[] = [];
  const durable = { isCordoned: false };
  const hold = { generation: 2, [Symbol.asyncDispose]: () => Promise.resolve(void deeds.push("released")) };
  const node = new LocalNode(fake<LocalNodeOptions>({
    portAccess: { starting: () => Promise.resolve() },
    durable,
    core: { isStopped: () => false },
    manager: {
      list: () => [],
      spawn() {
        deeds.push("started");
        return Promise.resolve({});
      },
    },
    receiver: {
      receive() {
        durable.isCordoned = true;
        return Promise.resolve(hold);
      },
    },
  }));
  const start = node.start(spawnRequest(), { id: "w", generation: 2, dataFrom: "a" });
  await assert.rejects(start, { message: "Cannot take the workload: the node is cordoned" });
  assert.deepEqual(deeds, ["released"]);
});

Deno.test("a workload that has moved with its volumes is reported as taken over", async () => {
  const record = { request: spawnRequest() };
  const workload = { id: "w", health: { status: "starting" }, spec: { mounts: [] }, record } as const;
  const hold = { generation: 2, [Symbol.asyncDispose]: () => Promise.resolve() };
  const node = new LocalNode(fake<LocalNodeOptions>({
    portAccess: { starting: () => Promise.resolve() },
    nodeName: "b",
    durable: { isCordoned: false },
    core: { isStopped: () => false },
    manager: {
      list: () => [],
      spawn: () => Promise.resolve(workload),
      get: () => workload,
      copyWarnings: () => [],
      url: () => "",
    },
    receiver: { receive: () => Promise.resolve(hold) },
  }));
  const { tookOver } = await node.start(spawnRequest(), { id: "w", generation: 2, dataFrom: "a" });
  assert.equal(tookOver, true);
});
