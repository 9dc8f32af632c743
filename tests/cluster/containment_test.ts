import assert from "node:assert/strict";
import { isDeepStrictEqual } from "node:util";
import { runCli } from "../../cli/testing/run_cli.ts";
import { ClusterService } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import type { HostAccess } from "../../runtime/network/ruleset.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import { clientOf, fakeMachine, startNodes, untilRecordsAgree } from "./nodes.ts";

const ROOT = "the-token-in-the-data-dir";
const WEB = { imageRef: "web:1", memory: 64, health: { test: ["CMD", "true"] } };

Deno.test("the workloads that a scoped token has created are contained, wherever they run", async (t) => {
  const images = { ...fakeMachine().images, resolve: () => Promise.resolve(`sha256:${"a".repeat(64)}`) };
  const access: Partial<HostAccess> = {};
  const setHostAccess = (change: Partial<HostAccess>) => Promise.resolve(void Object.assign(access, change));
  await using cluster = await startNodes(["n1", "n2"], (name) => ({
    parts: {
      token: ROOT,
      images,
      ...name === "n1" && { networks: { ...fakeMachine().networks, setHostAccess } },
    },
  }));
  const { nodes, nodes: [n1] } = cluster;
  for (const { engine } of nodes) engine.onExec = withoutShell();
  const cli = async (line: string, token = ROOT) => {
    const env = { HYPERCORE_API: `http://127.0.0.1:${n1.running.apiAddress.port}`, HYPERCORE_TOKEN: token };
    const { out, err, code } = await runCli(line.split(" "), { env });
    if (code !== 0 && line !== "check") throw new Error(err);
    return out.trim();
  };
  const as = (token: string) => ({ headers: { authorization: `Bearer ${token}` } });
  const application = (name: string, fields = {}) => ({
    name,
    services: [{ name: "web", template: { ...WEB, ...fields } }],
  });
  const deploy = async (name: string, token: string, fields = {}) => {
    const request = { application: application(name, fields) };
    await Array.fromAsync(clientOf(n1, AppService).deploy(request, as(token)));
    await untilRecordsAgree(nodes);
  };
  /** Waits until all containers whose names begin with `name` have these open ranges, or are not contained. */
  const expect = (name: string, expected: string[] | "free") => {
    const reachOfAll = async () => {
      const running = n1.running.cluster.core.list().filter(({ workload: { sourceRequest: request } }) =>
        (request?.replica?.application ?? request?.name)?.startsWith(name)
      ).map(({ workload }) => workload.id);
      const containers = (await Promise.all(nodes.map(({ engine }) => engine.list()))).flat();
      return containers.filter(({ id }) => running.includes(id))
        .map(({ networkRules }) => networkRules?.containment?.openRanges ?? "free");
    };
    return until(`${name} is ${JSON.stringify(expected)}`, async () => {
      const all = await reachOfAll();
      return all.length > 0 && all.every((each) => isDeepStrictEqual(each, expected));
    });
  };
  const acme = await cli("token create acme --role operate --scope acme-* --image web");

  await t.step("a new scope contains single workloads, replicas and jobs", async () => {
    await clientOf(n1, ClusterService).spawn({ ...WEB, name: "acme-box", node: "n1" }, as(acme));
    await deploy("acme-shop", acme, { node: "n2" });
    await clientOf(n1, AppService).run({ application: application("acme-shop"), detached: true }, as(acme));
    await expect("acme-", []);
    await until("the web ports are open to them", () => access.publicPorts?.join() === "80,443");
    assert.doesNotMatch(await cli("check"), /--contained/);
  });

  await t.step("no move, update, rollback or deployment by root frees them", async () => {
    await cli("move acme-box --to n2");
    await expect("acme-box", []);
    await cli("update acme-box --image web:2");
    await deploy("acme-shop", ROOT, { env: ["A=1"] });
    await expect("acme-", []);
    await cli("rollback acme-shop", acme);
    await expect("acme-", []);
  });

  await t.step("what root has created stays free, whatever the token changes", async () => {
    await cli("spawn web:1 --name acme-tool");
    await deploy("acme-site", ROOT);
    await deploy("acme-site", acme, { labels: { commit: "2" } });
    await cli("update acme-site/web --image web:2", acme);
    await Promise.all([expect("acme-site", "free"), expect("acme-tool", "free")]);
  });

  await t.step("a change of the rules reaches running workloads, and the strictest scope wins", async () => {
    await cli("token update acme --private-range 10.0.0.0/8 --private-range fd00::/8");
    await expect("acme-shop", ["10.0.0.0/8", "fd00::/8"]);
    await cli("token create shop --role read --scope acme-shop --allow-overlap --private-range 10.0.5.0/24");
    await Promise.all([expect("acme-shop", ["10.0.5.0/24"]), expect("acme-box", ["10.0.0.0/8", "fd00::/8"])]);
  });

  await t.step("check names a scope that is not contained, and its command contains it", async () => {
    const old = await cli("token create old --role operate --scope old-* --image web --no-contained");
    await deploy("old-shop", old);
    await deploy("old-site", ROOT);
    await expect("old-", "free");
    const text = (await cli("check")).replace(/\s+/g, " ");
    assert.match(
      text,
      /private addresses: "old-\*"\. .* "hypercore token update --scope 'old-\*' --contained"/,
    );
    await cli("token update --scope old-* --contained");
    await Promise.all([expect("old-shop", []), expect("old-site", "free")]);
  });
});
