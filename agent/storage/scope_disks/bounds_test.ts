import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { ScopeDiskReportSchema } from "../../../proto/gen/hypercore/v1/scope_disk_pb.ts";
import { ScopeRulesSchema } from "../../../proto/gen/hypercore/v1/token_pb.ts";
import { type DiskLevel, sumOf } from "../../../runtime/kernel/disk_level.ts";
import { boundsOf, type Survey } from "./bounds.ts";
import type { Holding } from "./holdings.ts";

const SHARED = create(ScopeRulesSchema, { scope: "acme-*", hasDiskShare: true });

function disk(bytes: number, inodes = 1_000): DiskLevel {
  return { free: { bytes, inodes }, total: { bytes: 1_000, inodes: 1_000 } };
}

function volume(bytes: number, { inodes = 0, mirrorIds = [] as string[] } = {}): Holding {
  const usage = { layer: sumOf(), other: sumOf(), volumes: { bytes, inodes } };
  return { key: "a", owner: "acme-shop", usage, writers: [], mirrorIds };
}

function exceeded(holdings: Holding[], survey: Partial<Survey>): string[] {
  return boundsOf(SHARED, {
    nodeId: "n1",
    levels: { data: disk(900) },
    reports: new Map(),
    holdings,
    ...survey,
  })
    .filter(({ used, max }) => used > max).map(({ kind, resource }) => `${kind} ${resource}`);
}

Deno.test("a share is half of what others have left, and binds only below a quarter of free space", () => {
  for (let others = 0; others <= 1_000; others += 10) {
    for (let used = 0; used <= 1_000 - others; used += 10) {
      const free = 1_000 - others - used;
      const isBeyond = free < 250 && used > (1_000 - others) / 2;
      assert.equal(exceeded([volume(used)], { levels: { data: disk(free) } }).length, Number(isBeyond));
    }
  }
});

Deno.test("a share applies to inodes, and to each file system by itself", () => {
  assert.deepEqual(exceeded([volume(1, { inodes: 800 })], { levels: { data: disk(900, 200) } }), [
    "share inodes",
  ]);
  assert.deepEqual(exceeded([volume(500)], { levels: { data: disk(100), volumes: disk(500) } }), []);
  assert.deepEqual(exceeded([volume(500)], { levels: { data: disk(900), volumes: disk(100) } }), [
    "share bytes",
  ]);
});

Deno.test("a mirror counts towards the share on its node", () => {
  const report = (freeBytes: number, uses = {}) =>
    new Map([["n2", create(ScopeDiskReportSchema, { freeBytes, totalBytes: 1_000, uses })]]);
  const mirrored = [volume(150, { mirrorIds: ["n2"] })];
  assert.deepEqual(exceeded(mirrored, { reports: report(200) }), []);
  assert.deepEqual(exceeded(mirrored, { reports: report(100) }), ["mirror bytes"]);
  assert.deepEqual(exceeded([volume(150)], { reports: report(100) }), []);
  const reports = report(900, { "acme-*": { bytes: 150, mirroredBytes: { n1: 150 } } });
  assert.deepEqual(exceeded([volume(100)], { reports, levels: { data: disk(200) } }), ["share bytes"]);
});
