import assert from "node:assert/strict";
import { readDataFormat } from "../../agent/node/data_format.ts";
import { MAX_DOMAINS } from "../../agent/spec/limits.ts";
import { until } from "../support/until.ts";
import { startNodes } from "./nodes.ts";
import { shareVariables } from "./shared_variables.ts";

Deno.test("services whose variables exceed a record deploy, roll back and recover", async () => {
  await shareVariables({ count: 3, fileBytes: 192_000 });
});

Deno.test("every node routes all domains of a workload that has the most", async () => {
  await using cluster = await startNodes(["n1", "n2"]);
  const [n1, n2] = cluster.nodes;
  const domains = Array.from({ length: MAX_DOMAINS }, (_, at) => `${"customer".repeat(7)}${at}.example.org`);
  const request = { imageRef: "web:1", memory: 64, node: "n1", ports: { 80: 80 }, domains };
  await n1.call("cluster.services.api.ClusterService/Spawn", request);
  await until("n2 knows the domains", () => domains.every((each) => n2.running.cluster.view.atDomain(each)));
  assert.equal(await readDataFormat(n1.dataDir), "5");
});
