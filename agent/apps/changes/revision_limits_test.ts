import assert from "node:assert/strict";
import { create, equals, fromBinary, toBinary } from "@bufbuild/protobuf";
import { type AppRevision, AppRevisionSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { fake } from "../../../tests/support/fake.ts";
import { MAX_VALUE_BYTES } from "../../cluster/records/core/limits.ts";
import { MAX_BACKUP_VOLUMES } from "../../spec/backup_plan.ts";
import { decodeRevision, encodeRevision } from "../store/revision_encoding.ts";
import { requireBackupsFit, requirePartialStorable, requireStorable } from "./revision_limits.ts";
import type { AppChangesOptions } from "./types.ts";

const SHARED = Array.from({ length: 200 }, (_, at) => `V${at}=${"x".repeat(75)}`);
const action = 'deploy "shop"';
const core = fake<AppChangesOptions["core"]>({});

function revisionOf(count: number, templateOf: (at: number) => object): AppRevision {
  const services = Array.from({ length: count }, (_, at) => ({
    service: { name: `s${at}`, template: { imageRef: "web:1", ...templateOf(at) } },
    replicaIds: [`id${at}`],
  }));
  return create(AppRevisionSchema, { services });
}

Deno.test("a revision that fits into a record is stored as a plain message", () => {
  const revision = revisionOf(30, () => ({ env: SHARED }));
  assert.deepEqual(encodeRevision(revision), toBinary(AppRevisionSchema, revision));
  requireStorable(revision, { core, action });
});

Deno.test("a larger revision has each variable once, and is read back whole", () => {
  const revision = revisionOf(40, (at) => ({ env: at === 7 ? [] : [`OWN=${at}`, ...SHARED, SHARED[0]] }));
  const outdated = revisionOf(2, (at) => ({ env: [`OLD=${at}`] })).services;
  revision.services[3].outdated = { b: outdated[0].service, a: outdated[1].service };
  const bytes = encodeRevision(revision);
  assert.ok(bytes.length < 40_000);
  assert.ok(equals(AppRevisionSchema, decodeRevision(bytes), revision));
  assert.throws(() => fromBinary(AppRevisionSchema, bytes), "it cannot be taken for a plain one");
  assert.throws(() => decodeRevision(bytes.subarray(0, -1)));
});

Deno.test("rule 8: a revision must fit into a record, also once its images are pinned", () => {
  const sized = (bytes: number) => revisionOf(4, (at) => ({ args: [at === 0 ? "x".repeat(bytes) : ""] }));
  const nearlyFull = sized(MAX_VALUE_BYTES - 200);
  assert.ok(encodeRevision(nearlyFull).length <= MAX_VALUE_BYTES);
  assert.throws(() => requireStorable(nearlyFull, { core, action }), {
    code: "invalid",
    message: /limit is 512 KiB/,
  });
  requireStorable(sized(MAX_VALUE_BYTES - 500), { core, action });
});

/** Returns a revision whose services have `replicas` each, with ids that begin with `prefix`. */
function withIds(revision: AppRevision, prefix: string, replicas = 1): AppRevision {
  for (const [at, release] of revision.services.entries()) {
    release.replicaIds = Array.from({ length: replicas }, (_, each) => `${prefix}${at}-${each}`);
  }
  return revision;
}

Deno.test("an update is rejected if the partial revision of its failure could exceed a record", () => {
  const large = (prefix: string, first: number) =>
    withIds(revisionOf(8, (at) => ({ args: at % 2 === first ? ["x".repeat(100_000)] : [] })), prefix);
  const options = { action, bases: [large("old", 0)] };
  requireStorable(large("new", 1), { core, action });
  assert.throws(() => requirePartialStorable(large("new", 1), options), {
    code: "invalid",
    message: /if the update fails, .* the limit is 512 KiB; change fewer services/,
  });
  requirePartialStorable(large("new", 0), options);
});

Deno.test("an update whose partial revision must be compact is accepted", () => {
  const replicated = (prefix: string) =>
    withIds(revisionOf(1, () => ({ env: SHARED, args: ["x".repeat(20_000)] })), prefix, 40);
  const [before, after] = [replicated("old"), replicated("new")];
  requirePartialStorable(after, { action, bases: [before] });

  const [{ replicaIds, service }] = before.services;
  after.services[0].outdated = Object.fromEntries(replicaIds.map((id) => [id, service]));
  after.services[0].outdated["old0-2"] = { ...service, replicas: 7 };
  const bytes = encodeRevision(after);
  assert.ok(bytes.length <= MAX_VALUE_BYTES);
  assert.ok(equals(AppRevisionSchema, decodeRevision(bytes), after));
});

Deno.test("rule 8: no change lets more backed-up volumes gather on a node than a backup takes", () => {
  const withVolumes = (count: number, fieldsOf: (at: number) => object = () => ({ backup: {} })) =>
    revisionOf(count, (at) => ({
      mounts: [{ type: "volume", source: `v${at}`, target: "/data" }],
      ...fieldsOf(at),
    }));
  const holders = Array.from({ length: 64 }, (_, at) => ({ name: `v${at}`, nodeName: `n${at % 2}` }));
  const volumeRecords = fake<AppChangesOptions["volumeRecords"]>({ holders: () => holders });
  const check = (revision: AppRevision, options: Partial<Parameters<typeof requireBackupsFit>[1]> = {}) =>
    requireBackupsFit(revision, {
      application: "shop",
      before: undefined,
      volumeRecords,
      imageVolumes: [],
      action,
      ...options,
    });
  const [full, tooMany] = [withVolumes(MAX_BACKUP_VOLUMES), withVolumes(MAX_BACKUP_VOLUMES + 1)];
  const message = /one node may have to back up 3\d of its volumes together, and the limit is 32/;
  check(full);
  assert.throws(() => check(tooMany), { message });
  assert.throws(() => check(full, { before: full, imageVolumes: ["shop.s0..cache--1"] }), { message });
  assert.throws(() => check(tooMany, { before: withVolumes(MAX_BACKUP_VOLUMES + 1, () => ({})) }), {
    message,
  });
  const tied = (movable: number) =>
    withVolumes(2 * MAX_BACKUP_VOLUMES, (at) => ({ backup: {}, node: at < movable ? "" : `n${at % 2}` }));
  check(tied(0));
  assert.throws(() => check(tied(1)), { message });
  check(tooMany, { isRollback: true });
  check(tooMany, { before: tooMany });
  assert.throws(() => check(withVolumes(MAX_BACKUP_VOLUMES + 2), { before: tooMany }), { message });
});
