import assert from "node:assert/strict";
import { runCli } from "../../cli/testing/run_cli.ts";
import { OffsiteService } from "../../proto/gen/hypercore/v1/offsite_pb.ts";
import { clientOf, startNodes } from "./nodes.ts";

Deno.test("a practice recovery runs nothing a second time without consent", async () => {
  await using cluster = await startNodes(["n1"]);
  const [node] = cluster.nodes;
  const url = `${node.dataDir}/target`;
  const call = clientOf(node, OffsiteService).recover({
    target: { url, recoveryKey: "key" },
    readOnly: true,
  });
  await assert.rejects(Array.fromAsync(call), /failed_precondition.*allows_second_run/);

  const args = [
    "backup",
    "recover",
    url,
    "--read-only",
    "--api",
    `127.0.0.1:${node.running.apiAddress.port}`,
  ];
  const script = await runCli(args);
  assert.equal(script.code, 2);
  assert.match(script.err, /^! starts the applications and schedules[^]*--yes confirms it/);
  const declined = await runCli(args, { terminal: true, stdin: new Blob(["n\n"]).stream() });
  assert.match(declined.err, /nothing was changed/);

  // With consent, the recovery gets as far as the check that the cluster is empty.
  await node.call("cluster.services.api.ClusterService/Spawn", { imageRef: "web:1" });
  const confirmed = await runCli([...args, "--yes"], { stdin: new Blob(["key"]).stream() });
  assert.match(confirmed.err, /this cluster is not empty/);
});
