import assert from "node:assert/strict";
import { failoverGroups } from "../../agent/operations/offsite/saved_mirroring.ts";
import { recoverRecords, savedRecords } from "../../agent/operations/offsite/saved_records.ts";
import { AppStore } from "../../agent/apps/store/app_store.ts";
import { MAX_DOMAINS } from "../../agent/spec/limits.ts";
import { until } from "../support/until.ts";
import { startNodes } from "./nodes.ts";
import { shareVariables } from "./shared_variables.ts";

Deno.test("services whose variables exceed a record deploy, roll back and recover", async () => {
  await shareVariables({
    count: 3,
    fileBytes: 192_000,
    async recover(lost, { running: { records } }) {
      const saved = { records: savedRecords(lost.running.records), workloads: [] };
      assert.deepEqual(failoverGroups(["data"], saved), [["data"]]);
      await recoverRecords(saved.records, {
        records,
        apps: new AppStore(records),
        newId: () => "r",
        nowMs: Date.now,
      });
    },
  });
});

Deno.test("every node routes all domains of a workload that has the most", async () => {
  await using cluster = await startNodes(["n1", "n2"]);
  const [n1, n2] = cluster.nodes;
  const domains = Array.from({ length: MAX_DOMAINS }, (_, at) => `${"customer".repeat(7)}${at}.example.org`);
  const request = { imageRef: "web:1", memory: 64, node: "n1", ports: { 80: 80 }, domains };
  await n1.call("cluster.services.api.ClusterService/Spawn", request);
  await until("n2 knows the domains", () => domains.every((each) => n2.running.cluster.view.atDomain(each)));
});
