import assert from "node:assert/strict";
import { setImmediate } from "node:timers/promises";
import { PieceDisk, StoreMember } from "./member.ts";
import { applicationOf, fileOf } from "./scenario.ts";
import type { RecordKey } from "../../../agent/cluster/records/core/kinds.ts";
import { MAX_VALUE_BYTES } from "../../../agent/cluster/records/core/limits.ts";
import { QUOTAS } from "../../../agent/cluster/records/core/quotas.ts";
import { storeLimits } from "../../../agent/operations/check/store_limits.ts";
import { isNearlyUsedUp } from "../../../agent/spec/limits.ts";
import {
  CLEANUP_START,
  MAX_APPLICATIONS,
  MAX_REVISIONS,
  ORPHAN_MS,
} from "../../../agent/apps/core/limits.ts";

const START_MS = Date.UTC(2030, 0, 1);
const SITE_BYTES = 10_000;
const LIMIT = QUOTAS.contents.limit.bytes;

const open = () => StoreMember.open({ nowMs: () => START_MS });

function site(name: string, edit: number, bytes = SITE_BYTES) {
  return applicationOf(name, { version: 1, files: [fileOf(edit, bytes)], services: { web: 1 } });
}

function numbers({ apps }: StoreMember, name: string): number[] {
  return apps.revisions.list(name).map(({ value }) => Number(value.number));
}

/** Pretends that other applications need so many contents that the quota holds `bytes`. */
function fill({ records }: StoreMember, bytes: number): void {
  Object.assign(records.table.usage.contents, { bytes });
}

Deno.test("rule 8: old revisions give way to new contents, first those of the largest", async () => {
  const member = await open();
  for (const edit of [1, 2, 3]) await member.deploy(site("small", edit, 100));
  for (const edit of [1, 2, 3, 4, 5]) await member.deploy(site("large", edit));
  fill(member, CLEANUP_START * LIMIT - SITE_BYTES / 2);
  await member.deploy(site("small", 4, 100));
  assert.deepEqual(numbers(member, "large"), [5, 4, 3, 2, 1]);
  fill(member, LIMIT - SITE_BYTES / 2);
  const { plan } = await member.changes.deploy(site("new", 1));
  assert.match(plan.warnings.join(), /old revisions of applications are removed \(1\)/);
  assert.deepEqual([numbers(member, "large"), numbers(member, "small")], [[5, 4, 3, 2], [4, 3, 2, 1]]);
  await member.rollOut("new");
  assert.deepEqual([numbers(member, "large"), numbers(member, "small")], [[5, 4], [4, 3]]);
  await assert.rejects(
    member.changes.rollback("large", 2),
    /revision 2 was removed, because the cluster keeps the last 10, and fewer if its storage for revisions is full; choose one of 5, 4, or/,
  );
  await assert.rejects(member.changes.rollback("large", 9), /there is no revision 9, only 5, 4$/);
  await member.changes.rollback("large", 0);
});

Deno.test("a full quota refuses a deploy and its dry run, and spares what is needed", async () => {
  const member = await open(), { changes, records, apps } = member;
  for (const edit of [1, 2]) await member.deploy(site("shop", edit));
  await changes.deploy(site("shop", 3));
  fill(member, LIMIT - 1_000);
  const { digest } = records.table;
  for (const isDryRun of [true, false]) {
    await assert.rejects(
      changes.deploy(site("blog", 1, 2 * SITE_BYTES), { isDryRun }),
      /Cannot deploy "blog": the cluster cannot store more files of applications: .* the limit is 64.0 MiB; remove unused/,
    );
  }
  const { plan } = await changes.deploy(site("blog", 1), { isDryRun: true });
  assert.deepEqual([plan.warnings.length, records.table.digest], [1, digest]);
  const warned = storeLimits(records).filter(isNearlyUsedUp).map(({ name, used, max }) => [name, used, max]);
  assert.deepEqual(warned, [["MiB for files of applications", 64, 64]]);

  await member.deploy(site("blog", 1));
  assert.deepEqual(numbers(member, "shop"), [3, 2], "the desired and the serving revision");
  assert(apps.revisions.list("shop").every(({ value }) => apps.revisions.hasContents(value)));
  await records.put("secret/db", new Uint8Array(MAX_VALUE_BYTES), { isSecret: true });
  await member.rollOut("shop");
  await member.deploy(site("shop", 4));
  await member.deploy(site("blog", 2));
  await assert.rejects(
    changes.rollback("shop", 0),
    /none of the remaining revisions \(4\) .* the others were removed/,
  );
});

Deno.test("a token with a scope leaves other applications their rollback", async () => {
  const member = await open(), { changes } = member;
  const client = { name: "ci", role: "operate", scope: "blog" } as const;
  for (const name of ["shop", "blog"]) for (const edit of [1, 2]) await member.deploy(site(name, edit));
  fill(member, LIMIT - 1_000);
  for (const isDryRun of [true, false]) {
    await assert.rejects(
      changes.deploy(site("blog", 3, 2 * SITE_BYTES), { client, isDryRun }),
      /cannot store more/,
    );
  }
  await changes.deploy(site("blog", 3), { client });
  assert.deepEqual([numbers(member, "shop"), numbers(member, "blog")], [[2, 1], [3, 2]]);
});

Deno.test("revisions that share their files stay if only the files lack room", async () => {
  const member = await open();
  await member.deploy(site("shop", 1));
  for (const web of [2, 3, 4]) await member.changes.scale("shop", { web }).then(() => member.rollOut("shop"));
  fill(member, LIMIT - 1_000);
  await member.garbage.collect("shop");
  assert.deepEqual(numbers(member, "shop"), [4, 3, 2, 1]);
});

Deno.test("two members that fill the last room at once agree, and make room again", async () => {
  const [a, b] = [await open(), await open()];
  for (const edit of [1, 2, 3]) await a.deploy(site("shop", edit));
  await b.pull(a);
  for (const [member, name] of [[a, "one"], [b, "two"]] as const) {
    fill(member, LIMIT - 1.1 * SITE_BYTES);
    await member.changes.deploy(site(name, 1));
  }
  await a.pull(b);
  await b.pull(a);
  assert.ok(a.records.level("contents").used.bytes > LIMIT);
  assert.deepEqual([...b.apps.names].sort(), ["one", "shop", "two"]);
  await a.rollOut("two");
  await b.pull(a);
  assert.ok(b.records.level("contents").used.bytes < LIMIT);
  assert.equal(a.records.table.digest, b.records.table.digest);
});

Deno.test("a rollback keeps the files that the other side of a partition evicts", async () => {
  const [a, b] = [await open(), await open()];
  for (const edit of [1, 2, 3]) await a.deploy(site("shop", edit));
  await b.pull(a);
  const { revision } = await b.changes.rollback("shop", 1);
  fill(a, LIMIT - 1_000);
  await a.garbage.collect("shop");
  assert.deepEqual(numbers(a, "shop"), [3, 2]);
  await b.pull(a);
  await setImmediate();
  await a.pull(b);
  for (const { apps } of [a, b]) assert(apps.revisions.hasContents(apps.revisions.get("shop", revision)!));
});

Deno.test("revisions of a removed application do not join its successor's", async () => {
  let nowMs = START_MS;
  const member = await StoreMember.open({ nowMs: () => nowMs });
  for (let edit = 1; edit <= MAX_REVISIONS; edit++) await member.deploy(site("shop", edit));
  const away = await StoreMember.open({
    nowMs: () => nowMs,
    disk: new PieceDisk([...member.options.disk.pieces]),
  });
  await away.deploy(site("shop", MAX_REVISIONS + 1));
  await member.remove("shop");
  await member.deploy(site("shop", 1));
  nowMs += 2 * ORPHAN_MS;
  await member.sync.tick();
  await member.pull(away);
  assert.deepEqual(
    numbers(member, "shop"),
    [MAX_REVISIONS + 1, 1],
    "only what the removal has missed arrives",
  );
  await member.deploy(site("shop", 2));
  assert.deepEqual([numbers(member, "shop"), member.records.list("content/").length], [[2, 1], 2]);
});

Deno.test("an application remembers the versions of few tags that it no longer uses", async () => {
  const member = await open(), sizes = [];
  for (let version = 100; version < 100 + MAX_REVISIONS + 3; version++) {
    await member.deploy(applicationOf("shop", { version, files: [] }));
    sizes.push(member.records.get("app-images/shop")!.value!.length);
  }
  assert.equal(new Set(sizes).size, MAX_REVISIONS + 1);
});

Deno.test("rule 8: the tags of removed applications are limited, and displace no others", async () => {
  let nowMs = START_MS;
  const member = await StoreMember.open({ nowMs: () => nowMs++ }), { records } = member;
  await member.deploy(site("shop", 1));
  const keys = Array.from({ length: MAX_APPLICATIONS + 1 }, (_, i) => `app-images/removed-${i}`);
  await Promise.all(keys.map((key) => records.put(key as RecordKey, new Uint8Array())));
  await member.deploy(site("blog", 1));
  assert.deepEqual(["app-images/shop", ...keys].filter((key) => records.get(key) === undefined), [keys[0]]);
});
