import assert from "node:assert/strict";
import { create, toBinary } from "@bufbuild/protobuf";
import { scopeRecordKey } from "../../agent/cluster/secrets/scope_records.ts";
import { Code } from "@connectrpc/connect";
import { runCli } from "../../cli/testing/run_cli.ts";
import { ClusterService } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { TokenRecordSchema, TokenService } from "../../proto/gen/hypercore/v1/token_pb.ts";
import { WorkloadService } from "../../proto/gen/hypercore/v1/workload_pb.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import { clientOf, fakeMachine, startNodes } from "./nodes.ts";

const ROOT = "the-token-in-the-data-dir";
const WEB = { imageRef: "web:1", milliCpus: 100, memory: 64, health: { test: ["CMD", "true"] } };

const as = (token: string) => ({ headers: { authorization: `Bearer ${token}` } });

Deno.test("the rules of a scope hold on every node", async (t) => {
  const images = { ...fakeMachine().images, resolve: () => Promise.resolve(`sha256:${"a".repeat(64)}`) };
  await using cluster = await startNodes(["n1", "n2"], () => ({ parts: { token: ROOT, images } }));
  const { nodes, nodes: [n1, n2] } = cluster;
  for (const { engine } of nodes) engine.onExec = withoutShell();
  const run = (line: string, token = ROOT) => {
    const env = { HYPERCORE_API: `http://127.0.0.1:${n1.running.apiAddress.port}`, HYPERCORE_TOKEN: token };
    return runCli(line.split(" "), { env });
  };
  const cli = async (line: string, token = ROOT) => {
    const { out, err, code } = await run(line, token);
    if (code !== 0) throw new Error(err);
    return out.trim();
  };
  const setPolicy = (policy: object) =>
    clientOf(n2, TokenService).update({ name: "acme", policy: JSON.stringify(policy) }, as(ROOT));
  const deploy = (name: string, token: string) => {
    const services = [
      { name: "db", template: WEB },
      {
        name: "web",
        replicas: 2,
        template: WEB,
        dependsOn: [{ service: "db", condition: "healthy" as const }],
      },
    ];
    return Array.fromAsync(clientOf(n2, AppService).deploy({ application: { name, services } }, as(token)));
  };
  const statuses = () =>
    Object.fromEntries(
      n1.running.cluster.core.list().map(({ workload: { sourceRequest: request, status } }) => [
        request?.replica ? `${request.replica.service}.${request.replica.slot}` : request?.name,
        status,
      ]),
    );
  const awaitStatuses = (wanted: Record<string, string>) =>
    until(JSON.stringify(wanted), () => {
      const found = statuses();
      return Object.entries(wanted).every(([name, status]) => found[name] === status);
    });
  let acme = "";

  await t.step("a new scope is contained, and its rules outlive its tokens", async () => {
    const { err } = await run("token create old --role operate --scope acme-* --replicas 9");
    assert.match(err, /reach no private address .* --private-range CIDR/);
    await cli("token remove old");
    assert.match(await cli("token list"), /^\(no token\) +- +acme-\* .*9 replicas +contained, disk share/m);
    assert.match(
      await cli("token update --scope acme-* --disk 1g"),
      /^Limits +9 replicas, 1(\.0)? GiB of disk$/m,
    );
    const second = await run("token create acme --role operate --scope acme-* --image web");
    assert.match(second.err, /exists already; its rules are: 9 replicas, .* of disk, contained$/m);
    acme = second.out.trim();
  });

  await t.step("a policy tightens the cluster's, and a request cannot loosen it", async () => {
    await assert.rejects(setPolicy({ mode: "strict" }), { code: Code.InvalidArgument });
    await setPolicy({ name: "strangers", mode: "enforce", permissions: { require_vm_except: [] } });
    const policyJson = JSON.stringify({ name: "own", mode: "permissive", on_failure: "permissive" });
    const denied = { code: Code.PermissionDenied, message: /require_vm_except/ };
    await assert.rejects(clientOf(n1, ClusterService).spawn({ ...WEB, name: "acme-a" }, as(acme)), denied);
    await assert.rejects(
      clientOf(n1, ClusterService).spawn({ ...WEB, name: "acme-a", policyJson }, as(ROOT)),
      denied,
    );
    await assert.rejects(deploy("acme-shop", acme), /require_vm_except/);
    await cli("spawn web:1 --name owner");
    await cli("token update acme --policy none");
    await deploy("acme-shop", acme);
  });

  await t.step("the network rules of a policy reach the running workloads of its scope", async () => {
    const restricted = async () =>
      (await Promise.all(nodes.map(({ engine }) => engine.list()))).flat()
        .filter(({ networkRules }) => networkRules?.egress !== undefined).length;
    await setPolicy({ name: "web", mode: "enforce", network: { egress: [{ ports: [443] }] } });
    await until("the three replicas are restricted", async () => await restricted() === 3);
    await cli("token update acme --policy none");
    await until("none is restricted", async () => await restricted() === 0);
  });

  await t.step("a suspension stops what runs, keeps it, and lets tokens only read", async () => {
    await cli("spawn web:1 --name acme-box --ttl 1h --restart no", acme);
    await cli("spawn web:1 --name acme-off", acme);
    await clientOf(n1, WorkloadService).suspend({ id: "acme-off" }, as(acme));
    await clientOf(n1, ClusterService).spawn({ ...WEB, name: "acme-job", job: {} }, as(acme));
    const logs = run("logs --follow acme-box", acme);
    await cli("token update acme --suspend");
    const stopped = { "acme-box": "stopped", "db.1": "stopped", "web.1": "stopped", "web.2": "stopped" };
    await awaitStatuses({ ...stopped, "acme-job": "failed", "owner": "running" });
    assert.match((await logs).err, /suspended/);
    assert.match(await cli("inspect acme-box", acme), /its scope is suspended/);
    assert.match(await cli("token show", acme), /^Rules +suspended, contained$/m);
    await assert.rejects(cli("remove acme-box", acme), /"acme-\*" is suspended, so "acme" can only read/);
    for (const line of ["spawn web:1 --name acme-new", "start acme-box", "scale acme-shop/web=3"]) {
      await assert.rejects(cli(line), /"acme-\*" is suspended/, line);
    }
    await assert.rejects(deploy("acme-blog", ROOT), /"acme-\*" is suspended/);
    assert.partialDeepStrictEqual(statuses(), stopped);
  });

  await t.step("lifting it starts what ran", async () => {
    await cli("token update acme --no-suspend");
    await awaitStatuses({ "acme-box": "running", "db.1": "running", "web.1": "running", "web.2": "running" });
    assert.partialDeepStrictEqual(statuses(), { "acme-off": "stopped", "acme-job": "failed" });
    await cli("scale acme-shop/web=1", acme);
  });

  await t.step("the purge of a suspended scope ends its rules", async () => {
    await cli("token update acme --suspend");
    await cli("remove --purge --scope acme-* --yes");
    assert.deepEqual((await clientOf(n1, TokenService).list({}, as(ROOT))).scopes, []);
  });

  await t.step("the scopes of 0.6.0 get records, and keep their limits and their reach", async () => {
    const { records, features } = n1.running;
    const token = { name: "ci", role: "operate", scope: "site", limits: { replicas: 1 } };
    await records.put("api-token/ci", toBinary(TokenRecordSchema, create(TokenRecordSchema, { token })));
    await features.find((feature) => feature.recordKinds?.["api-token"])?.start?.();
    const keys = () => n2.running.records.list("scope/").map(({ key }) => key).join();
    await until("n2 has only that record", () => keys() === scopeRecordKey("site"));
    await until("n2 has the token", () => n2.running.records.get("api-token/ci"));
    await n2.running.records.remove("api-token/ci");
    const { scopes } = await clientOf(n2, TokenService).list({}, as(ROOT));
    assert.partialDeepStrictEqual(scopes, [{ scope: "site", limits: { replicas: 1 }, isContained: false }]);
  });
});
