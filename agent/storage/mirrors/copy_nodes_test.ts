import assert from "node:assert/strict";
import { fake } from "../../../tests/support/fake.ts";
import { CopyNodes, type CopyNodesOptions } from "./copy_nodes.ts";

Deno.test("a mirror that may stay in sync has enough space for a failover", async () => {
  const probe = () => Promise.resolve({ roomBytes: 0, reserveBytes: 100 });
  const nodes = new CopyNodes(fake<CopyNodesOptions>({ network: { client: () => ({ probe }) as never } }));
  const { signal } = new AbortController(), copy = { id: "a", nodeId: "a", nodeName: "a" };
  const fits = (isInSync: boolean) =>
    Promise.all(
      [20, 80, 90].map((dataBytes) =>
        nodes.requireSpace({ ...copy, isInSync }, { dataBytes, signal }).then(() => true, () => false)
      ),
    );
  assert.deepEqual([await fits(true), await fits(false)], [[true, true, false], [true, false, false]]);
});
