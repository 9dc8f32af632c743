import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { LabelKey } from "../../agent/node/label_key.ts";
import { ClusterAdminService } from "../../proto/gen/hypercore/v1/cluster_pb.ts";
import { RemovalService } from "../../proto/gen/hypercore/v1/removal_pb.ts";
import { until } from "../support/until.ts";
import { clientOf, startNodes, type TestNode, untilRecordsAgree } from "./nodes.ts";

const SECRET_FILES = ["cluster.keyring", "cluster/records", "labels.key"];

/** Stops a node's agent, and returns the files with secrets that its data directory still has. */
async function leftBy({ running, dataDir }: TestNode): Promise<string[]> {
  await running[Symbol.asyncDispose]();
  return SECRET_FILES.filter((name) => existsSync(`${dataDir}/${name}`));
}

Deno.test("only a node that was removed erases the secrets and their key", async () => {
  const stopped = new Set<string>();
  await using cluster = await startNodes(["n1", "n2", "n3"], (name) => ({
    isEnrolled: true,
    cluster: { key: new Uint8Array(32).fill(1) },
    parts: { stop: () => void stopped.add(name) },
  }));
  const { nodes, nodes: [n1, n2, n3] } = cluster;
  for (const { dataDir } of nodes) await (await LabelKey.open(dataDir)).prepare({ team: "shop" });
  await n3.running.records.put("secret/marker", new TextEncoder().encode("marker"), { isSecret: true });
  await untilRecordsAgree(nodes);
  await Deno.writeTextFile(`${n3.dataDir}/notes.txt`, "kept");

  await Array.fromAsync(clientOf(n1, RemovalService).removeNode({ node: "n3" }));
  await until("the removed agent stops", () => stopped.has("n3"));
  assert.deepEqual(await leftBy(n3), []);
  assert.equal(await Deno.readTextFile(`${n3.dataDir}/notes.txt`), "kept");

  await clientOf(n1, ClusterAdminService).revoke({ node: "n2" });
  assert.deepEqual(await leftBy(n2), SECRET_FILES);
  const { records } = n1.running;
  assert.equal(new TextDecoder().decode(records.open(records.get("secret/marker")!)), "marker");
  assert.deepEqual(await leftBy(n1), SECRET_FILES);
});
