import assert from "node:assert/strict";
import { create, toBinary } from "@bufbuild/protobuf";
import { FORMAT_FILE, readDataFormat } from "../../agent/node/data_format.ts";
import { LABEL_KEY_FILE } from "../../agent/node/label_key.ts";
import { PAYLOAD_LABEL, SEALED_LABEL } from "../../agent/workloads/labels.ts";
import {
  VmSpawnRequestSchema,
  WorkloadStateSchema,
} from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { removeAll } from "../../runtime/lib/files.ts";
import { MemoryEngine } from "../../runtime/testing/memory_engine.ts";
import { memoryIdentity } from "../../agent/trust/beacon/testing.ts";
import { until } from "../support/until.ts";
import { isolate, startNodes, type TestNode, untilRecordsAgree } from "./nodes.ts";

const LABELS = { team: "marker-team", dsn: "password=marker" };

Deno.test("nodes publish labels encrypted, also after a rotation and a failover", async () => {
  await using cluster = await startNodes(["n1", "n2", "n3"], () => ({
    isEnrolled: true,
    cluster: { key: new Uint8Array(32), respawn: true },
  }));
  const [n1, n2, n3] = cluster.nodes;
  const spawn = (node: TestNode, init: object) =>
    node.running.calls.spawn(
      create(VmSpawnRequestSchema, { imageRef: "web:1", memory: 64, labels: LABELS, ...init }),
    );
  const { id } = await spawn(n1, {});
  const holder = cluster.nodes.find(({ running }) =>
    running.cluster.core.list().some(({ isSelf }) => isSelf)
  )!;
  const observer = [n1, n2, n3].find((node) => node !== holder)!;
  const { core, view } = observer.running.cluster;
  const published = () =>
    core.list().find(({ workload }) => workload.id === id && workload.status === "running");
  const assertSealed = async () => {
    assert.doesNotMatch(
      new TextDecoder().decode(toBinary(WorkloadStateSchema, published()!.workload)),
      /marker/,
    );
    assert.deepEqual(
      view.list().states.flatMap(({ workloads }) => workloads)[0].sourceRequest!.labels,
      LABELS,
    );
    const policyJson = JSON.stringify({
      name: "own",
      mode: "enforce",
      permissions: { quotas: [{ label: "team", value: "marker-*", max_workloads: 1 }] },
    });
    await assert.rejects(spawn(observer, { policyJson }), /this value of "team" has 1 of 1/);
  };
  await until("another node knows the workload", published);
  await assertSealed();

  await n1.call("hypercore.v1.ClusterAdminService/ManageKeys", { operation: "rotate" });
  await until(
    "the labels are sealed with the new key",
    () => published()?.workload.sealedLabels.toHex().startsWith(observer.running.records.keys.current().id),
  );
  await assertSealed();

  await until("the request is stored", () => observer.running.records.list("request/").length > 0);
  await untilRecordsAgree(cluster.nodes);
  isolate(holder, cluster.nodes.filter((node) => node !== holder));
  await until(
    "the workload runs elsewhere",
    () => published()?.isLive && published()!.nodeName !== holder.name,
  );
  await assertSealed();
});

Deno.test("containers store labels encrypted, and those of 0.5.0 are converted in place", async () => {
  await using stack = new AsyncDisposableStack();
  const dataDir = stack.adopt(await Deno.makeTempDir(), removeAll);
  const [engine, identity] = [new MemoryEngine(), memoryIdentity()];
  const start = () => startNodes(["n1"], () => ({ config: { dataDir }, parts: { engine, identity } }));
  const isReadable = async () => JSON.stringify(await engine.list()).includes("marker");
  {
    await using cluster = await start();
    const request = create(VmSpawnRequestSchema, { imageRef: "web:1", memory: 64, labels: LABELS });
    await cluster.nodes[0].running.calls.spawn(request);
    assert.deepEqual([await isReadable(), await readDataFormat(dataDir)], [false, "5"]);
  }
  const [{ id, pid, labels }] = await engine.list();
  const assertAdopted = async () => {
    await using cluster = await start();
    await until("the labels are encrypted", async () => !await isReadable());
    const { workloads } = cluster.nodes[0].running.cluster.view.list().states[0];
    assert.deepEqual(workloads.map(({ sourceRequest }) => sourceRequest!.labels), [LABELS]);
    assert.deepEqual([(await engine.get(id)).pid, await readDataFormat(dataDir)], [pid, "5"]);
  };
  await assertAdopted();

  // First as 0.5.0 leaves a node, then as a crash during the conversion does.
  for (const format of ["4", "5"]) {
    const payload = JSON.stringify({ ...JSON.parse(labels[PAYLOAD_LABEL]), labels: LABELS });
    await engine.setLabels(id, { [PAYLOAD_LABEL]: payload, [SEALED_LABEL]: "" });
    await Deno.writeTextFile(`${dataDir}/${FORMAT_FILE}`, format);
    if (format === "4") await Deno.remove(`${dataDir}/${LABEL_KEY_FILE}`);
    await assertAdopted();
  }
});
