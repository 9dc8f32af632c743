import assert from "node:assert/strict";
import { startNodes, type TestNode } from "../../cluster/nodes.ts";
import { until } from "../../support/until.ts";

const [KEY, OTHER_KEY] = [1, 2].map((fill) => new Uint8Array(32).fill(fill));

function alive({ running }: TestNode): string {
  const nodes = running.cluster.core.nodes().filter(({ life }) => life === "live");
  return nodes.map(({ name }) => name).sort().join();
}

Deno.test("two sides of a partition that both changed their keys find each other again", async () => {
  await using cluster = await startNodes(
    ["n1", "n2", "n3"],
    () => ({ isEnrolled: true, cluster: { key: KEY } }),
  );
  const [n1, , n3] = cluster.nodes;
  const stores = cluster.nodes.map(({ running }) => running.records);
  await stores[0].put("secret/x", Uint8Array.of(1), { isSecret: true });
  await until("all have the secret", () => stores.every((records) => records.get("secret/x")));
  n3.running.cluster.membership.serf.replaceKeys([OTHER_KEY]);
  await until("they miss each other", () => alive(n1) === "n1,n2" && alive(n3) === "n3");
  for (const node of [n1, n3]) {
    await node.call("hypercore.v1.ClusterAdminService/ManageKeys", { operation: "rotate" });
  }
  await until("all are there", () => cluster.nodes.every((node) => alive(node) === "n1,n2,n3"));
  const rings = () =>
    cluster.nodes.map(({ running }) => running.cluster.membership.keys.map((key) => key.toHex()).join());
  await until("they have the same keys", () => new Set(rings()).size === 1);
  for (const records of stores) assert.deepEqual(records.open(records.get("secret/x")!), Uint8Array.of(1));
  // A suspicion from the time in which their keys differed can still make n3 count as failed for a moment.
  await until(
    "n3 takes a workload",
    () =>
      n1.call("cluster.services.api.ClusterService/Spawn", { imageRef: "web:1", node: "n3" }).catch(
        (error) => {
          if (!/there is no node "n3"/.test(error.message)) throw error;
        },
      ),
  );
  assert.equal((await n3.engine.list()).length, 1);
});
