import assert from "node:assert/strict";
import { MAX_POOL_LOGS } from "../../agent/operations/logs/cleanup.ts";
import type { Sandbox } from "../../agent/sandboxes/pools/sandboxes.ts";
import { runCli } from "../../cli/testing/run_cli.ts";
import { ClusterService } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { PoolService } from "../../proto/gen/hypercore/v1/pool_pb.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import { clientOf, NO_IMAGES, startNodes, type TestNode, type TestNodeOptions } from "./nodes.ts";

const ROOT = "the-token-in-the-data-dir";
const CLAIM = { tokenName: "acme", secret: "0123" };
const POOL = "spawn box:1 --name acme-base --runtime runc --mem 64";

async function startCluster(names: readonly string[], options: TestNodeOptions = {}) {
  const resolve = (ref: string) =>
    ref.startsWith("box") ? Promise.resolve(`sha256:${ref.slice(-1).repeat(64)}`) : NO_IMAGES.resolve(ref);
  const cluster = await startNodes(names, () => ({
    ...options,
    parts: { token: ROOT, images: { ...NO_IMAGES, resolve } },
  }));
  const cli = async (line: string, { token = ROOT, node = cluster.nodes[0] } = {}): Promise<string> => {
    const env = { HYPERCORE_API: `http://127.0.0.1:${node.running.apiAddress.port}`, HYPERCORE_TOKEN: token };
    const { out, err, code } = await runCli(line.split(" "), { env });
    if (code !== 0 && !line.startsWith("check")) throw new Error(err);
    return out.trim();
  };
  const untilListed = (pattern: RegExp) => until(`${pattern}`, async () => pattern.test(await cli("list")));
  return { ...cluster, cli, untilListed };
}

function claim({ running }: TestNode, pool = "acme-base", lifeMs?: number): Promise<Sandbox> {
  return running.pools.sandboxes.claim(pool, { ...CLAIM, lifeMs }, AbortSignal.timeout(30_000));
}

async function idsOn({ engine }: TestNode): Promise<string[]> {
  return (await engine.list()).map(({ id }) => id).sort();
}

Deno.test("each node fills its share of a pool, and gives each member out once", async (t) => {
  await using cluster = await startCluster(["n1", "n2"]);
  const { nodes: [n1, n2], cli, untilListed } = cluster;
  const events: string[] = [];
  const closing = new AbortController();
  const reading = Promise.all(cluster.nodes.map(async ({ running }) => {
    for await (const { event } of running.cluster.events.watch(closing.signal)) {
      if (event?.case === "workload") events.push(event.value.type ?? "");
    }
  }));
  const acme = await cli("token create acme --role operate --scope acme-* --image box");

  await t.step("bad requests leave nothing behind", async () => {
    const rejected: [string, RegExp][] = [
      ["spawn box:1 --name p --pool 2", /no node has KVM; choose --runtime runsc/],
      ["spawn box:1 --name p --pool 2 --runtime-option kernel=/boot/k", /no node has KVM/],
      ["spawn box:1 --runtime runc --pool 2", /a pool needs a name/],
      [`spawn box:1 --runtime runc --pool 2 --name ${"a".repeat(50)}`, /1 to 49 characters/],
      ["spawn missing:1 --name p --runtime runc --pool 2", /not found/],
      [`${POOL} --pool 0`, /--pool/],
      [`${POOL} --pool 2 --ports 80:80`, /nothing may reach a member before its claim/],
      [`${POOL} --pool 2 --volume data:/data`, /share no writable files/],
      [`${POOL} --pool 2 --restart always`, /never restarts/],
      [`${POOL} --pool 2 --ttl 1h`, /each claim sets/],
      [`${POOL} --pool 2 --schedule @daily`, /cannot be combined/],
      [`${POOL} --pool 2 --constraint zone=moon`, /constraint "zone=moon" is not met/],
    ];
    for (const [line, reason] of rejected) await assert.rejects(cli(line), reason, line);
    await assert.rejects(cli(`${POOL} --pool 2`, { token: acme }), /can only use the workloads of/);
    const root = { headers: { authorization: `Bearer ${ROOT}` } };
    const request = { imageRef: "box:1", name: "p--0123456789ab", job: { pool: "p" } };
    await assert.rejects(clientOf(n1, ClusterService).spawn(request, root), /only a pool starts its members/);
    await assert.rejects(clientOf(n1, PoolService).create({ size: 1_001, request }, root), /1 to 1000/);
    assert.equal(await cli("list -q"), "");
  });

  const id = await cli(`${POOL} --pool 2`);
  await untilListed(/pool \(4 ready, 0 claimed\)/);

  await t.step("a pool has one line, and owns its name", async () => {
    assert.equal(await cli("list -q"), id);
    assert.equal((await cli("list acme-base")).match(/running \(ready\)/g)?.length, 4);
    assert.match(await cli("inspect acme-base"), /2 ready on each eligible node/);
    assert.match(await cli("list", { token: acme }), /acme-base/);
    await assert.rejects(cli("spawn box:1 --name acme-base"), /belongs to pool/);
    await assert.rejects(cli("stop acme-base", { token: acme }), /no workload with this id or name/);
    await assert.rejects(cli("restart acme-base"), /it is a pool/);
  });

  await t.step("nothing enters a member before its claim", async () => {
    const [member] = await idsOn(n2);
    await assert.rejects(cli(`exec ${member} true`), /unused member of pool "acme-base"/);
    await assert.rejects(cli(`attach ${member}`), /unused member/);
    await assert.rejects(cli(`cp ${member}:/etc/hostname -`), /unused member/);
    await assert.rejects(cli(`spawn box:1 --network container:${member}`), /member of a pool/);
    await assert.rejects(cli(`extend ${member}`), /not running yet/);
  });

  const sandboxes = await Promise.all(Array.from({ length: 7 }, () => claim(n1)));
  const [first, second, ...rest] = sandboxes;

  await t.step("claims beyond the ready members wait for new ones", async () => {
    assert.equal(new Set(sandboxes.map(({ id }) => id)).size, 7);
    await untilListed(/pool \(4 ready, 7 claimed\)/);
    assert.deepEqual([...n1.running.pools.sandboxes.readyByNode("acme-base").values()], [2, 2]);
    const { port } = n1.running.httpAddress;
    const metrics = (token: string) =>
      fetch(`http://127.0.0.1:${port}/metrics`, {
        headers: token ? { authorization: `Bearer ${token}` } : {},
      })
        .then((response) => response.text());
    const own = await metrics(acme);
    assert.match(own, /^hypercore_pool_ready_members\{pool="acme-base"\} 2$/m);
    assert.match(own, /^hypercore_pool_claims_total\{pool="acme-base"\} 7$/m);
    assert.match(own, /^hypercore_pool_claim_wait_seconds_count\{pool="acme-base"\} 7$/m);
    assert.doesNotMatch(own, /acme-base--/);
    assert.doesNotMatch(await metrics(""), /acme-base/);
  });

  await t.step("a sandbox never restarts or moves, and ends without a tombstone", async () => {
    await assert.rejects(cli(`restart ${first.id}`), /runs once/);
    await assert.rejects(cli(`move ${first.id} --to n2`), /stays until it is removed or expires/);
    await n1.running.pools.sandboxes.delete(first.id);
    await assert.rejects(n1.running.pools.sandboxes.delete(first.id), { code: "not-found" });
    await cli(`stop ${second.id}`, { token: acme, node: n2 });
    const [expiring, exiting] = [await claim(n1, "acme-base", 50), await claim(n1)];
    n1.engine.exit(exiting.id, 1);
    const gone = [first, second, expiring, exiting].map(({ id }) => id);
    const files = () => Array.from(Deno.readDirSync(`${n1.dataDir}/state/claims`), ({ name }) => name);
    await until(
      "they are gone",
      async () => ![...await idsOn(n1), ...files()].some((id) => gone.includes(id)),
    );
    assert.deepEqual(gone.filter((id) => n1.running.cluster.core.isStopped(id)), []);
  });

  await t.step("a new image replaces only the ready members", async () => {
    assert.equal(await cli(`${POOL.replace("box:1", "box:2")} --pool 1`), id);
    const fresh = await claim(n1);
    assert.equal(fresh.workload.spec.image, "box:2");
    await n1.running.pools.sandboxes.delete(fresh.id);
    await untilListed(/pool \(2 ready, 5 claimed\)/);
    assert.deepEqual(n1.running.pools.sandboxes.list(), rest);
  });

  await t.step("a cordon removes the ready members, and a drain waits for the claimed ones", async () => {
    await cli("node cordon n1");
    await assert.rejects(claim(n1), { code: "unavailable", message: /cordoned/ });
    await until("only sandboxes are left", async () => (await idsOn(n1)).length === rest.length);
    assert.doesNotMatch(await cli("check"), /cannot fill/);
    const drained = cli("node drain n1");
    const isAwaited = async () =>
      (await n1.running.calls.list()).states.flatMap(({ workloads }) => workloads)
        .some(({ pendingMove }) => /stays until/.test(pendingMove?.reason ?? ""));
    await until("the drain waits", isAwaited);
    for (const { id } of rest) await n1.running.pools.sandboxes.delete(id);
    await drained;
    await cli("node uncordon n1");
    await untilListed(/pool \(2 ready, 0 claimed\)/);
  });

  await t.step("stop removes the pool with its sandboxes, and no member has caused an event", async () => {
    await claim(n2);
    for (let count = 0; count < MAX_POOL_LOGS; count++) {
      await n1.running.pools.sandboxes.delete((await claim(n1)).id);
    }
    await until("n1 knows the claim", async () => /1 claimed/.test(await cli("list")));
    await cli("stop acme-base");
    await until("all are gone", async () => [...await idsOn(n1), ...await idsOn(n2)].length === 0);
    await assert.rejects(claim(n1), { code: "not-found" });
    await until("the older logs are gone", () => n1.engine.listLogs().length === MAX_POOL_LOGS);
    closing.abort();
    await reading;
    assert.deepEqual(events, []);
  });
});

Deno.test("a pool stays within its scope's limits, and follows its suspension and purge", async (t) => {
  await using cluster = await startCluster(["n1", "n2"]);
  const { nodes: [n1, n2], cli, untilListed } = cluster;
  const acme = await cli(
    "token create acme --role operate --scope acme-base,acme-web,acme-big --image box --replicas 3",
  );
  const other = await cli("token create other --role operate --scope acme-base-* --allow-overlap");
  const count = async () => [...await idsOn(n1), ...await idsOn(n2)].length;
  await cli(`${POOL} --pool 2`);

  await t.step("the refill stops at the limit, and check says so", async () => {
    await until(
      "check reports it",
      async () => /cannot fill on n\d: the scope .* 3 replicas/.test(await cli("check")),
    );
    await untilListed(/pool \(3 ready/);
    assert.equal(await count(), 3);
    // A member's name begins with "acme-base-", but it belongs to the scope of its pool.
    assert.equal(await cli("list -aq", { token: other }), "");
    assert.equal((await cli("list -aq", { token: acme })).split("\n").length, 4);
    await cli("token remove other");
  });

  await t.step("ready members give way to the scope's other workloads and pools", async () => {
    await cli("spawn box:1 --name acme-web", { token: acme });
    await untilListed(/pool \(2 ready/);
    await cli("spawn box:2 --name acme-big --runtime runc --pool 1 --node n1");
    await claim(n1, "acme-big");
    await untilListed(/acme-base .*pool \(1 ready/);
    await cli("stop acme-big");
    await untilListed(/pool \(2 ready/);
  });

  await t.step("claimed members do not give way", async () => {
    const sandboxes: [TestNode, Sandbox][] = [];
    while (sandboxes.length < 2) {
      const node = n1.running.pools.sandboxes.readyByNode("acme-base").get(n1.identity.nodeId) ? n1 : n2;
      sandboxes.push([node, await claim(node)]);
      await untilListed(new RegExp(`${sandboxes.length} claimed`));
    }
    await assert.rejects(claim(n1), { code: "exhausted", message: /limited to 3 replicas/ });
    await assert.rejects(cli("spawn box:1 --name acme-big", { token: acme }), /limited to 3 replicas/);
    const [[node, { id }]] = sandboxes;
    await node.running.pools.sandboxes.delete(id);
    await claim(node);
  });

  await t.step("a lower limit removes ready members", async () => {
    await cli("token update acme --replicas 7");
    await untilListed(/pool \(4 ready, 2 claimed/);
    await cli("token update acme --replicas 4");
    await untilListed(/pool \(1 ready, 2 claimed/);
  });

  await t.step("a suspension ends the sandboxes, and a purge removes the pool", async () => {
    await cli("token update acme --suspend");
    await assert.rejects(claim(n1), { code: "denied", message: /suspended/ });
    await untilListed(/pool \(0 ready, 0 claimed/);
    await cli("remove --scope acme-base,acme-web,acme-big --purge --yes");
    await until("all are gone", async () => await count() === 0);
    assert.deepEqual(n1.running.records.list("sandbox-pool/"), []);
  });
});

Deno.test("ready members give way on a full node, and check reports members that fail", async () => {
  await using cluster = await startCluster(["n1"], { config: { vcpuLimit: 3 } });
  const { nodes: [n1], cli, untilListed } = cluster;
  await cli(`${POOL} --pool 3 --cpu 1`);
  await untilListed(/pool \(3 ready/);
  const { id } = await claim(n1);
  await assert.rejects(cli("spawn box:1 --cpu 3"), /3 vCPUs are requested, and 2 of 3 are left/);
  await cli("spawn box:1 --cpu 2 --name web");
  await untilListed(/pool \(0 ready, 1 claimed/);
  await assert.rejects(claim(n1), { code: "exhausted", message: /vCPUs/ });
  assert.ok(n1.running.pools.sandboxes.find(id));

  await cli("stop web");
  await cli(
    `${POOL} --pool 1 --health-cmd false --health-interval 1s --health-retries 1 --health-start-interval 1s`,
  );
  n1.engine.onExec = withoutShell(() => ({ output: "a secret", exitCode: 1 }));
  await assert.rejects(claim(n1), { code: "unavailable", message: /health check has failed/ });
  assert.match(await cli("check"), /Pool acme-base cannot fill on n1: a member's health check has failed/);
});
