import assert from "node:assert/strict";
import { create, toBinary } from "@bufbuild/protobuf";
import { TokenRecordSchema } from "../../../proto/gen/hypercore/v1/token_pb.ts";
import { canonicalJson } from "../../../runtime/lib/json.ts";
import { memoryStore } from "../../cluster/records/testing.ts";
import { identityFields } from "../proof/export.ts";
import type { UsageReader } from "./cluster_usage.ts";
import { OTHER_NAMES } from "./ledger.ts";
import { MAX_LISTED_NAMES, namesOn, NodeNames } from "./node_names.ts";
import { DAY_MS, HOUR_MS, RETENTION_MS, signUsage } from "./record.ts";
import { SIGNAL, tenant, TestCluster } from "./test_cluster.ts";
import { busyDay, FIRST_DAY_MS as DAY } from "./testing.ts";

const NOON = DAY + 12 * HOUR_MS;
const ADMIN = { signal: SIGNAL };

/** Starts nodes at noon. The scope "acme-*" has had a token since midnight. */
async function start(size: number): Promise<TestCluster> {
  const cluster = new TestCluster(await memoryStore({ nowMs: () => NOON }), { nowMs: NOON, size });
  const token = { name: "acme", scope: "acme-*", createdAtMs: BigInt(DAY) };
  await cluster.records.put(
    "api-token/acme",
    toBinary(TokenRecordSchema, create(TokenRecordSchema, { token })),
  );
  for (const node of cluster.nodes) await node.start();
  return cluster;
}

/** Replaces the first node's day with one in which each name was busy. */
async function fill(
  { nodes: [node] }: TestCluster,
  names: string[],
  { sumsByScope = true } = {},
): Promise<void> {
  const records = names.map((name) => ({
    name,
    line: signUsage(busyDay(node.id, { name, dayMs: DAY }), node.identity),
  }));
  const identity = canonicalJson(identityFields(node.identity));
  await node.store.write({ ...node.store.days()[0], sumsByScope }, { identity, records });
}

/** Returns the names in today's bill, and for each gap its names or else its reason. */
async function bill({ usage }: TestCluster, reader: UsageReader, name = ""): Promise<string[][]> {
  const report = await usage.totals({ name, sinceMs: DAY, untilMs: 0 }, reader);
  return [
    report.usage.map(({ name }) => name),
    report.gaps.map(({ names, reason }) => names.join() || reason),
  ];
}

Deno.test("both ends of a period are rounded down, and an open period has the current hour", async () => {
  using cluster = await start(1);
  const hours = async (sinceMs: number, untilMs: number) => {
    const report = await cluster.usage.totals({ name: "", sinceMs, untilMs }, ADMIN);
    return [report.sinceMs, report.untilMs].map((ms) => (ms - DAY) / HOUR_MS);
  };
  assert.deepEqual(await hours(DAY + 1.5 * HOUR_MS, DAY + 5.5 * HOUR_MS), [1, 5]);
  assert.deepEqual(await hours(DAY + 5.5 * HOUR_MS, 0), [5, 13]);
  assert.deepEqual(await hours(0, DAY + 0.5 * HOUR_MS), [-31 * 24, 0]);
});

Deno.test("the times beyond 90 days and before a recovery are gaps", async () => {
  using cluster = await start(1);
  await cluster.owners.noteRecovery(NOON);
  const gaps = async (sinceMs: number) =>
    (await cluster.usage.totals({ name: "", sinceMs, untilMs: 0 }, tenant("acme-*"))).gaps
      .map((gap) => [gap.sinceMs, gap.untilMs]);
  const oldestMs = NOON - RETENTION_MS;
  assert.deepEqual(await gaps(oldestMs - DAY_MS), [[oldestMs - DAY_MS, oldestMs], [oldestMs, NOON]]);
  assert.deepEqual(await gaps(NOON), []);
});

Deno.test("a lost node's gap concerns the names that its copy lacks, and no later owner", async () => {
  using cluster = await start(2);
  const [, lost] = cluster.nodes;
  const early = await lost.spawn({ id: "1", name: "bolt-job", forMs: 0 });
  cluster.nowMs += 10_000;
  lost.stop(early);
  cluster.nowMs += 300_000;
  await lost.saveAndCopy();
  for (const name of ["acme-shop", "blog"]) await lost.spawn({ id: name, name, forMs: DAY_MS });
  lost.die();
  lost.endedMs = cluster.nowMs += 300_000;
  assert.deepEqual(await bill(cluster, ADMIN), [["bolt-job"], ["acme-shop,blog"]]);
  assert.deepEqual(await bill(cluster, tenant("acme-*")), [[], ["acme-shop"]]);
  assert.deepEqual(await bill(cluster, tenant("bolt-*")), [["bolt-job"], []]);
  await cluster.owners.end("acme-*", ++cluster.nowMs);
  assert.deepEqual(await bill(cluster, tenant("acme-*")), [[], []]);
  assert.deepEqual(await bill(cluster, ADMIN, "acme-*"), [[], ["acme-shop"]]);
  // A node of release 0.6.0 publishes no names.
  await cluster.records.remove(`name-owner/@nodes/${lost.id}`);
  assert.deepEqual((await bill(cluster, tenant("bolt-*")))[1], ["it left without sending its last sums"]);
});

Deno.test("a scope's many names take one entry of a node's list", async () => {
  using cluster = await start(0);
  const names = new NodeNames({ nodeId: "n1", records: cluster.records, owners: cluster.owners, sinceMs: 0 });
  await names.add([...Array.from({ length: 2 * MAX_LISTED_NAMES }, (_, index) => `acme-${index}`), "blog"]);
  const listed = namesOn(cluster.records, "n1")?.names ?? [];
  assert.deepEqual([listed.length, listed[0], listed.at(-1)], [MAX_LISTED_NAMES + 2, "acme-*", "blog"]);
});

Deno.test("a tenant is billed for its excess names, and a narrower report names a gap", async () => {
  using cluster = await start(1);
  const gap = (sum: string) => `it had too many names on that day, and added some up as "${sum}"`;
  await fill(cluster, [OTHER_NAMES, "acme-*", "acme-shop"]);
  assert.deepEqual(await bill(cluster, ADMIN), [[OTHER_NAMES, "acme-*", "acme-shop"], []]);
  assert.deepEqual(await bill(cluster, tenant("acme-*")), [["acme-*", "acme-shop"], []]);
  assert.deepEqual(await bill(cluster, tenant("acme-*"), "acme-shop"), [["acme-shop"], []]);
  assert.deepEqual(await bill(cluster, tenant("acme-*"), "acme-late"), [[], [gap("acme-*")]]);
  assert.deepEqual(await bill(cluster, ADMIN, "blog"), [[], [gap(OTHER_NAMES)]]);
  await fill(cluster, [OTHER_NAMES, "acme-shop"], { sumsByScope: false });
  assert.deepEqual(await bill(cluster, tenant("acme-*")), [["acme-shop"], [gap(OTHER_NAMES)]]);
});

Deno.test("an application that release 0.6.0 has purged stays in its tenant's bill", async () => {
  using cluster = await start(1);
  await fill(cluster, ["acme-old", "acme-shop", "site"]);
  await cluster.owners.end("acme-old", DAY - 1); // Before the tenant came, so it may have been a scope.
  await cluster.owners.end("acme-shop,site", NOON);
  assert.deepEqual(await bill(cluster, tenant("acme-*")), [["acme-shop"], []]);
  assert.deepEqual(await bill(cluster, tenant("site")), [[], []]);
});

Deno.test("the purge of an application hides its data from scopes, but ends no owner", async () => {
  using cluster = await start(0);
  await cluster.owners.notePurge("site", NOON);
  assert.deepEqual([cluster.owners.purgedAtMs("site"), cluster.owners.ownedSinceMs("site")], [NOON, 0]);
});
