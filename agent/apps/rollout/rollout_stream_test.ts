import assert from "node:assert/strict";
import { setImmediate } from "node:timers";
import { fake } from "../../../tests/support/fake.ts";
import type { Removal } from "../volumes/app_volumes.ts";
import { followRemoval, type RolloutSources } from "./rollout_stream.ts";

Deno.test("after a removal, this node lists no replica that a live node has stopped", async () => {
  let replicas = [
    { nodeId: "n2", isLive: true },
    { nodeId: "n2", isLive: true },
    { nodeId: "dead", isLive: false },
  ];
  const asked: string[] = [];
  const sources = fake<RolloutSources>({
    store: { record: () => undefined },
    core: { replicas: () => replicas },
    states: {
      async catchUp(nodeId) {
        asked.push(nodeId);
        await new Promise((resolve) => setImmediate(resolve));
        replicas = replicas.filter((each) => each.nodeId !== nodeId);
      },
    },
  });
  const removal = fake<Removal>({ plan: { revision: 1n }, volumes: () => [] });
  await Array.fromAsync(followRemoval("shop", removal, { sources, signal: new AbortController().signal }));
  assert.deepEqual(asked, ["n2"]);
  assert.deepEqual(replicas.map(({ nodeId }) => nodeId), ["dead"]);
});
