import assert from "node:assert/strict";
import { runCli } from "../../cli/testing/run_cli.ts";
import { PolicyService } from "../../proto/gen/hypercore/v1/policy_pb.ts";
import { clientOf, startNodes } from "./nodes.ts";

const ROOT = "the-token-in-the-data-dir";

Deno.test("the role read sees the names of labels, but not their values", async () => {
  await using stack = new AsyncDisposableStack();
  const clusterPolicyFile = await Deno.makeTempFile({ suffix: ".json" });
  stack.defer(() => Deno.remove(clusterPolicyFile));
  const policy = {
    name: "site",
    mode: "enforce",
    rules: { prefer_not_beside: [{ same_labels: ["tier"] }] },
    permissions: { quotas: [{ label: "backup.dsn", max_workloads: 1 }] },
  };
  await Deno.writeTextFile(clusterPolicyFile, JSON.stringify(policy));
  await using cluster = await startNodes(
    ["n1"],
    () => ({ config: { clusterPolicyFile }, parts: { token: ROOT } }),
  );
  const [node] = cluster.nodes;
  const cli = async (line: string, token = ROOT) => {
    const env = { HYPERCORE_API: `http://127.0.0.1:${node.running.apiAddress.port}`, HYPERCORE_TOKEN: token };
    const { code, out, err } = await runCli(line.split(" "), { env });
    assert.equal(code, 0, err);
    return out.trim();
  };
  const reader = await cli("token create eve --role read");
  const operator = await cli("token create bob --role operate");
  await cli("spawn --name web --label backup.dsn=marker web:1");
  for (const line of ["inspect web --json", "list --json"]) {
    assert.match(await cli(line, reader), /"backup.dsn": ?"\*\*\*"/, line);
    assert.match(await cli(line, operator), /"backup.dsn": ?"marker"/, line);
  }
  const headers = { authorization: `Bearer ${reader}` };
  const listed = await fetch(`http://127.0.0.1:${node.running.httpAddress.port}/list`, { headers });
  assert.match(await listed.text(), /"backup.dsn":"\*\*\*"/);

  const policyJson = JSON.stringify({ rules: { beside: [{ labels: { "backup.dsn": "m*" } }] } });
  await assert.rejects(
    clientOf(node, PolicyService).explain({ request: { imageRef: "web:1", policyJson } }, { headers }),
    /"beside".* role operate/,
  );
  const explain = (labels: Record<string, string>, token: string) =>
    clientOf(node, PolicyService).explain(
      { request: { imageRef: "web:1", labels } },
      { headers: { authorization: `Bearer ${token}` } },
    );
  for (const name of ["backup.dsn", "tier"]) {
    await assert.rejects(
      explain({ [name]: "marker" }, reader),
      /whether other workloads have the same value/,
    );
  }
  await explain({ other: "marker" }, reader);
  const [{ reason }] = (await explain({ "backup.dsn": "marker" }, operator)).requestViolations;
  assert.match(reason, /^this value of "backup.dsn" has 1 of 1 workloads/);
});
