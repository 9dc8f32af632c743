import assert from "node:assert/strict";
import { MAX_ENROLLED } from "../../../agent/cluster/members/enrollers.ts";
import { MAX_JOIN_TOKENS } from "../../../agent/cluster/members/enrolled_nodes.ts";
import { PARTS, SHORT_TOMBSTONE_MS, TOMBSTONE_MS } from "../../../agent/cluster/records/core/limits.ts";
import { QUOTA_NAMES, QUOTAS, usageOfAll } from "../../../agent/cluster/records/core/quotas.ts";
import { MAX_REGISTRIES } from "../../../agent/cluster/secrets/registry_logins.ts";
import { MAX_SECRETS } from "../../../agent/cluster/secrets/secret_records.ts";
import { MAX_SECURED_DOMAINS } from "../../../agent/network/certificates/domain_routes.ts";
import { MAX_APPLICATIONS, MAX_REVISIONS } from "../../../agent/scheduling/apps/core/limits.ts";
import { MAX_SCHEDULES } from "../../../agent/scheduling/cron/schedule_service.ts";
import { WARNING_SHARE } from "../../../agent/spec/limits.ts";
import { ImageRecords, MAX_LOADED_IMAGES } from "../../../agent/storage/images/image_records.ts";
import { StoreMember } from "./member.ts";
import { MAX_OF_CLUSTER } from "../../../agent/storage/volumes/folder_history.ts";
import { type Sample, SAMPLES } from "./samples.ts";
import { applicationOf, fileOf, runStoreScenario } from "./scenario.ts";

const DAY_MS = 24 * 3_600_000;
const START_MS = Date.UTC(2030, 0, 1);

/** What docs/development/records.md promises beyond the limits that have a constant. */
const PROMISED = {
  revokedNodes: 4_096,
  apiTokens: 10_000,
  volumes: 16_384,
  requests: 40_000,
  deploysPerDay: 5_000,
  removedNamesPerDay: 1_000,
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
    apiToken: PROMISED.apiTokens,
    registry: MAX_REGISTRIES,
    // Each deployment can load an image, which evicts another.
    image: MAX_LOADED_IMAGES + PROMISED.deploysPerDay * SHORT_TOMBSTONE_MS / DAY_MS,
    volume: PROMISED.volumes,
    delta: MAX_OF_CLUSTER.size,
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
  await add(PROMISED.deploysPerDay * SHORT_TOMBSTONE_MS / DAY_MS, () => deploy("shop", 200));
  await add(MAX_APPLICATIONS, () => deploy("removed", 1).then(() => member.remove("removed")));
  const tombstones: Sample[] = ["app", "app-rollout"].map((kind) => ({
    key: `${kind}/preview-of-change-12345`,
  }));
  await add(PROMISED.removedNamesPerDay * TOMBSTONE_MS / DAY_MS, () => member.write(tombstones));
  for (const quota of QUOTA_NAMES) {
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
  assert.equal(transfers.expiry.fetched, 0);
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
    b.records.synced();
    for (let i = 0; i < 20; i++) await a.records.put(`secret/${i}`, new Uint8Array());
    const { fetched, listedBytes } = await b.pull(a, { isUnsplit });
    assert.deepEqual([fetched, b.records.table.digest], [20, a.records.table.digest]);
    listed.push(listedBytes);
  }
  assert.ok(listed[0] < listed[1] / 4, listed.join());
  // A member that was away for long lists all parts, and so drops only what the other one lacks.
  await b.records.put("secret/removed", new Uint8Array());
  b.records.synced(START_MS - 2 * TOMBSTONE_MS);
  a.records.synced();
  await b.pull(a);
  assert.equal(b.records.table.digest, a.records.table.digest);
});

Deno.test("the tombstone of an evicted image name lives a day, that of a removed one 30", async () => {
  let nowMs = START_MS;
  const { records, sync } = await StoreMember.open({ nowMs: () => nowMs }),
    images = new ImageRecords(records);
  await Promise.all(
    Array.from({ length: MAX_LOADED_IMAGES }, (_, i) => records.put(`image/${i}`, new Uint8Array())),
  );
  await images.put({ name: "web:1", digest: "", nodeId: "", nodeName: "" });
  await images.remove("web:1");
  const tombstones = [];
  for (const days of [0.9, 1.1, 29.9, 30.1]) {
    nowMs = START_MS + days * DAY_MS;
    await sync.tick();
    tombstones.push(records.level("general").used.tombstones);
  }
  assert.deepEqual(tombstones, [2, 1, 1, 0]);
});
