import assert from "node:assert/strict";
import { runCli } from "../../cli/testing/run_cli.ts";
import { OffsiteService } from "../../proto/gen/hypercore/v1/offsite_pb.ts";
import { DEFAULT_OFFSITE } from "../../agent/operations/offsite/limits.ts";
import { newOwnership } from "../../agent/operations/offsite/target_repository.ts";
import { OffsiteRecords } from "../../agent/operations/offsite/offsite_records.ts";
import { startTarget } from "../support/offsite_targets.ts";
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

Deno.test("a new recovery key must be valid UTF-8, but a key that 0.5.0 has stored stays usable", async () => {
  await using target = await startTarget("folder");
  await using cluster = await startNodes(["n1"]);
  const [node] = cluster.nodes;
  const offsite = clientOf(node, OffsiteService);
  const { url } = target;
  const recoveryKey = "the key of a gro\uFFFDe T\uFFFDr, piped as Latin-1";
  await assert.rejects(
    offsite.set({ target: { url, recoveryKey } }),
    /invalid_argument.*the new recovery key has a character that is not valid UTF-8/,
  );
  const records = new OffsiteRecords(node.running.records);
  assert.equal(records.settings(), undefined);

  await records.putSettings({
    ...DEFAULT_OFFSITE,
    ...newOwnership([]),
    target: { url: `${url}-earlier`, credentials: {}, sshKey: "", hostKey: "", recoveryKey },
    setAtMs: BigInt(Date.now()),
  });
  await offsite.set({ target: { url } });
  await offsite.set({ target: { url, recoveryKey } });
  assert.deepEqual(
    [records.settings()!.target.url, (await offsite.showKey({})).recoveryKey],
    [url, recoveryKey],
  );
});
