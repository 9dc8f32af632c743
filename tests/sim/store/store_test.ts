import assert from "node:assert/strict";
import { MAX_ENROLLED } from "../../../agent/cluster/members/enrollers.ts";
import { MAX_JOIN_TOKENS } from "../../../agent/cluster/members/enrolled_nodes.ts";
import { PARTS, TOMBSTONE_SHARE } from "../../../agent/cluster/records/core/limits.ts";
import { QUOTA_NAMES, QUOTAS, usageOfAll } from "../../../agent/cluster/records/core/quotas.ts";
import { MAX_REGISTRIES } from "../../../agent/cluster/secrets/registry_logins.ts";
import { MAX_API_TOKENS } from "../../../agent/cluster/secrets/token_records.ts";
import { MAX_SECRETS } from "../../../agent/cluster/secrets/secret_records.ts";
import { MAX_SECURED_DOMAINS } from "../../../agent/network/certificates/domain_routes.ts";
import { MAX_APPLICATIONS, MAX_REVISIONS } from "../../../agent/apps/core/limits.ts";
import { MAX_SCHEDULES } from "../../../agent/scheduling/cron/schedule_records.ts";
import { WARNING_SHARE } from "../../../agent/spec/limits.ts";
import { MAX_BUILT_IMAGES, MAX_LOADED_IMAGES } from "../../../agent/storage/images/image_records.ts";
import { StoreMember } from "./member.ts";
import { SAMPLES } from "./samples.ts";
import { applicationOf, fileOf, runStoreScenario } from "./scenario.ts";

/** Size of a tombstone with a long key, such as "content/APPLICATION/DIGEST". */
const USUAL_KEY_BYTES = 80;
const START_MS = Date.UTC(2030, 0, 1);

/** What docs/development/formats.md promises beyond the limits that have a constant. */
const PROMISED = {
  revokedNodes: 4_096,
  volumes: 16_384,
  requests: 40_000,
};

Deno.test("the maxima of all features fit into the record store together", async () => {
  const member = await StoreMember.open({ nowMs: () => START_MS }), total = usageOfAll();
  /** Adds `count` times what the work adds to the store. */
  const add = async (count: number, work: () => Promise<unknown>) => {
    const before = usageOfAll(member.records.table.usage);
    await work();
    for (const quota of QUOTA_NAMES) {
      const { used } = member.records.level(quota);
      total[quota].size += count * (used.size - before[quota].size);
      total[quota].bytes += count * Math.max(0, used.bytes - before[quota].bytes);
    }
  };
  const counts: Record<keyof typeof SAMPLES, number> = {
    node: MAX_ENROLLED,
    revokedNode: PROMISED.revokedNodes,
    joinToken: MAX_JOIN_TOKENS,
    secret: MAX_SECRETS,
    certificate: MAX_SECURED_DOMAINS,
    schedule: MAX_SCHEDULES,
    apiToken: MAX_API_TOKENS,
    registry: MAX_REGISTRIES,
    image: MAX_LOADED_IMAGES + MAX_BUILT_IMAGES,
    volume: PROMISED.volumes,
    request: PROMISED.requests,
  };
  for (const [name, count] of Object.entries(counts)) {
    await add(count, () => member.write(SAMPLES[name as keyof typeof SAMPLES](count)));
  }
  const deploy = (name: string, version: number) =>
    member.deploy(applicationOf(name, { version, files: [fileOf(0), fileOf(version)] }));
  await add(MAX_APPLICATIONS, async () => {
    for (let version = 101; version <= 101 + MAX_REVISIONS; version++) await deploy("shop", version);
  });
  await add(MAX_APPLICATIONS, () => deploy("removed", 1).then(() => member.remove("removed")));
  for (const quota of QUOTA_NAMES) {
    assert.ok(total[quota].size > 0, quota);
    const tombstones = TOMBSTONE_SHARE * QUOTAS[quota].limit.size;
    total[quota].size += tombstones;
    total[quota].bytes += tombstones * USUAL_KEY_BYTES;
    for (const unit of ["size", "bytes"] as const) {
      const share = total[quota][unit] / QUOTAS[quota].limit[unit];
      assert.ok(share > 0 && share < WARNING_SHARE, `${quota} takes ${share} of its ${unit}`);
    }
  }
});

Deno.test("weeks of deploys stay within all quotas, and no removed record returns", async () => {
  const { sizes, transfers, writtenPerDeploy } = await runStoreScenario({
    nodes: 10,
    applications: 3,
    deploysPerDay: 8,
    days: 33,
  });
  // Only the names of images still grow, up to their own limit.
  assert.ok(sizes.at(-1)! - sizes.at(-3)! <= 2 * 2 + 4, sizes.join());
  assert.ok(transfers.deploy.fetched <= 10, `${transfers.deploy.fetched}`);
  assert.ok(writtenPerDeploy.replaced < 2 * writtenPerDeploy.appended);
});

Deno.test("members compare only the parts of large buckets that differ", async () => {
  const options = { nowMs: () => START_MS };
  const a = await StoreMember.open(options);
  // Unsigned records cost less, and are never sent.
  const model = await a.records.put("app/model", new Uint8Array()).then(({ key }) =>
    a.records.table.get(key)!
  );
  const b = await StoreMember.open(options);
  await b.pull(a);
  for (let i = 0; i < 2 * PARTS * 256; i++) {
    const record = { ...model, key: `app/${i}`, signature: crypto.getRandomValues(new Uint8Array(8)) };
    for (const { records } of [a, b]) records.table.apply({ kind: "record", record });
  }
  const listed = [];
  for (const isUnsplit of [false, true]) {
    for (let i = 0; i < 20; i++) await a.records.put(`secret/${i}`, new Uint8Array());
    const { fetched, listedBytes } = await b.pull(a, { isUnsplit });
    assert.deepEqual([fetched, b.records.table.digest], [20, a.records.table.digest]);
    listed.push(listedBytes);
  }
  assert.ok(listed[0] < listed[1] / 4, listed.join());
});

Deno.test("rule 8: tombstones are limited; the kind with the most loses its older half", async () => {
  const member = await StoreMember.open({ nowMs: () => START_MS });
  const { table } = member.records;
  const limit = TOMBSTONE_SHARE * QUOTAS.general.limit.size;
  await member.write([{ key: "api-token/former" }]);
  const model = table.get("api-token/former")!;
  for (let i = 2; i < limit; i++) table.apply({ kind: "record", record: { ...model, key: `image/${i}` } });
  await member.write([{ key: "image/last" }]);
  assert.equal(table.usage.general.tombstones, limit);
  await member.write([{ key: "image/beyond" }]);
  assert.equal(table.usage.general.tombstones, limit / 2 + 1);
  assert.ok(table.get("api-token/former") && table.get("image/last"));
});
