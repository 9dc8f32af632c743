import assert from "node:assert/strict";
import { runCli } from "../../cli/testing/run_cli.ts";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import { clientOf, startNodes, untilRecordsAgree } from "./nodes.ts";

Deno.test("node lost starts no workload on an empty volume until the loss is acknowledged", async () => {
  const options = { isEnrolled: true, cluster: { key: new Uint8Array(32).fill(1) } };
  await using cluster = await startNodes(["n1", "n2"], () => options);
  const { nodes, nodes: [n1, n2] } = cluster;
  const cli = async (line: string) => {
    const args = [...line.split(" "), "--api", `127.0.0.1:${n1.running.apiAddress.port}`];
    const emptyArchive = new Blob([new Uint8Array(1024)]);
    const { out, err } = await runCli(args, { stdin: emptyArchive.stream() });
    return (out + err).replace(/\s+/g, " ");
  };
  const running = () =>
    n1.running.cluster.core.list().filter(({ isLive, workload }) => isLive && workload.status === "running")
      .map(({ workload: { sourceRequest } }) => sourceRequest!.replica?.service ?? sourceRequest!.name)
      .sort();
  const requestFor = (source: string) => ({
    imageRef: "db:1",
    memory: 64,
    mounts: [{ type: "volume" as const, source, target: "/data" }],
  });
  for (const { engine } of nodes) engine.onExec = withoutShell();
  const cordon = (cordoned: boolean) =>
    n2.call("hypercore.v1.ClusterAdminService/Cordon", { node: "n1", cordoned });
  await cordon(true);
  const template = { ...requestFor("shop_db"), health: { test: ["CMD", "true"], startIntervalMs: 1_000 } };
  const application = { name: "shop", services: [{ name: "db", template }] };
  await Array.fromAsync(clientOf(n2, AppService).deploy({ application }));
  await n2.call("cluster.services.api.ClusterService/Spawn", { ...requestFor("notes"), name: "wiki" });
  await cordon(false);
  await cli("volume import unused --node n2");
  await until("n1 knows both workloads", () => running().length === 2);
  await untilRecordsAgree(nodes);
  await n2.running[Symbol.asyncDispose]();

  const output = await until("n2 is declared lost", async () => {
    const text = await cli("node lost n2 --yes");
    return text.includes("revoked n2") ? text : undefined;
  });
  assert.match(output, /shop\/db.1 stays stopped: .*"hypercore volume acknowledge shop_db"/);
  assert.match(output, /wiki stays stopped: .*"hypercore volume acknowledge notes"/);
  assert.match(await cli("apps shop"), /the data of volume shop_db is lost.*volume acknowledge shop_db/);
  assert.match(await cli("spawn db:1 --volume unused:/data"), /data was lost with its node/);
  assert.match(await cli("node lost n2 --yes"), /wiki stays stopped/);
  assert.deepEqual([running(), n1.running.volumeRecords.holders()], [[], []]);

  await cli("volume acknowledge shop_db");
  await cli("volume import notes");
  assert.match(await cli("node lost n2 --yes"), /started wiki on n1/);
  await until("both run", () => running().join() === "db,wiki");
});
