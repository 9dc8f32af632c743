import assert from "node:assert/strict";
import { fairShare } from "../../../runtime/lib/fair_share.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { seededRandom } from "../../../gossip/random.ts";
import {
  AUDIT_FILE,
  AuditLog,
  type AuditLogOptions,
  MAX_QUEUED_AUDIT_BYTES,
  MAX_REFUSAL_KINDS,
  TALLY_FILE,
} from "./audit_log.ts";
import { REPEAT_PERIOD_MS, Repeats } from "./repeats.ts";
import { MAX_AUDIT_TEXT } from "../../rpc/audit_entry.ts";

const ALL = { sinceMs: 0, limit: 1_000_000 };
const CALL = { from: "127.0.0.1", call: "ClusterService/Stop", result: "ok" };
const DENIED = { ...CALL, who: "eve", result: "permission_denied" };

async function withLog(
  work: (log: AuditLog, file: string) => Promise<void>,
  options: Partial<AuditLogOptions> = {},
): Promise<void> {
  const dir = await Deno.makeTempDir();
  try {
    await using log = await AuditLog.open(dir, { log: silentLog, ...options });
    await work(log, `${dir}/${AUDIT_FILE}`);
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
}

Deno.test("the audit log is private and returns the newest entries since a time", async () => {
  let nowMs = 0;
  await withLog(async (log, file) => {
    for (const who of ["ann", "bob", "eve"]) {
      nowMs += 1_000;
      log.record({ ...CALL, who, object: "x".repeat(MAX_AUDIT_TEXT + 1) });
    }
    const names = async (sinceMs: number, limit: number) =>
      (await log.read({ sinceMs, limit })).map(({ who }) => who);
    assert.deepEqual(await names(0, 9), ["ann", "bob", "eve"]);
    assert.deepEqual(await names(2_000, 9), ["bob", "eve"]);
    assert.deepEqual(await names(0, 1), ["eve"]);
    assert.equal((await log.read(ALL))[0].object!.length, MAX_AUDIT_TEXT);
    assert.equal((await Deno.stat(file)).mode! & 0o777, 0o600);
  }, { nowMs: () => nowMs });
});

Deno.test("rule 8: a client with many calls displaces only its own audit entries", async () => {
  const maxBytes = 20_000;
  await withLog(async (log, file) => {
    for (const who of ["ann", "bob"]) {
      for (let i = 0; i < 10; i++) log.record({ ...CALL, who, object: `${i}` });
    }
    for (let round = 0; round < 20; round++) {
      for (let i = 0; i < 50; i++) log.record({ ...CALL, who: "eve", object: `${round}/${i}` });
      // The names that a node claims for its calls do not make it several parties.
      for (let i = 0; i < 50; i++) log.record({ ...CALL, who: `${round}-${i}`, via: "a-node" });
      const entries = await log.read(ALL);
      assert.equal(entries.filter(({ who }) => who === "ann" || who === "bob").length, 20);
      assert.equal(entries.findLast(({ who }) => who === "eve")!.object, `${round}/49`);
      assert((await Deno.stat(file)).size <= maxBytes);
    }
  }, { maxBytes });
});

Deno.test("refused calls displace no others, nor does a client those of another on the same way", async () => {
  await withLog(async (log) => {
    log.record({ ...CALL, who: "eve", object: "own" });
    log.record({ ...CALL, who: "ann", via: "a-node", object: "forwarded" });
    for (let i = 0; i < 500; i++) {
      log.record({ ...DENIED, object: `${i}` });
      log.record({ ...CALL, who: "eve", via: "a-node", object: `${i}` });
    }
    const entries = await log.read(ALL);
    assert(entries.length < 500);
    assert.deepEqual(entries.slice(0, 2).map(({ object }) => object), ["own", "forwarded"]);
  }, { maxBytes: 20_000 });
});

Deno.test("each trim is recorded, and the agent's log has every entry", async () => {
  const logged: unknown[] = [];
  const info = (message: string, fields = {}) => void logged.push({ message, ...fields });
  let nowMs = 0;
  await withLog(async (log) => {
    log.record({ ...CALL, who: "ann" });
    for (let i = 0; i < 1_000; i++) {
      log.record({ ...CALL, who: "eve", object: `${i}` });
      if (i % 250 === 0) await log.read(ALL);
    }
    const entries = await log.read(ALL);
    const trims = entries.filter(({ call }) => call === "audit/trim").map(({ object }) => object!);
    assert.match(trims[0], /^\d+ entries of eve, 1970-01-01T00:00:00.001Z to 1970-\S+$/);
    assert.equal(trims.length, 4);
    const lost = trims.reduce((sum, text) => sum + parseInt(text), 0);
    assert.equal(entries.filter(({ who }) => who === "eve").length + lost, 1_000);
    assert.deepEqual(logged[0], { message: "audit", ...CALL, who: "ann" });
    assert.equal(logged.length, 1 + 1_000 + trims.length);
  }, { maxBytes: 20_000, log: { ...silentLog, info }, nowMs: () => nowMs++ });
});

Deno.test("characters that take more space do not make an audit entry larger", async () => {
  await withLog(async (log, file) => {
    for (const text of ["x", "\u0001", "€", '"']) {
      log.record({ ...CALL, who: "eve", object: text.repeat(500) });
    }
    assert.equal((await log.read(ALL)).length, 4);
    const sizes = Deno.readTextFileSync(file).trim().split("\n").map((line) => new Blob([line]).size);
    assert(sizes.every((size) => size <= sizes[0] && size > sizes[0] - 6), `${sizes}`);
  });
});

Deno.test("rule 8: audit entries that wait for the disk are bounded", async () => {
  await withLog(async (log) => {
    log.record({ ...CALL, who: "ann" });
    const object = "x".repeat(MAX_AUDIT_TEXT);
    for (let i = 0; i < 2 * MAX_QUEUED_AUDIT_BYTES / MAX_AUDIT_TEXT; i++) {
      log.record({ ...CALL, who: "eve", object: `${i}${object}` });
    }
    const entries = await log.read(ALL);
    assert.equal(entries[0].who, "ann");
    assert.match(entries.find(({ call }) => call === "audit/trim")!.object!, /^\d+ entries of eve, /);
    assert(entries.length * MAX_AUDIT_TEXT < MAX_QUEUED_AUDIT_BYTES);
  });
});

Deno.test("a truncated line of the audit log affects no other entry", async () => {
  await withLog(async (log, file) => {
    log.record({ ...CALL, who: "ann" });
    assert.equal((await log.read(ALL)).length, 1);
    await Deno.writeTextFile(file, '{"at":"2026-01-01T00:0', { append: true });
    await using next = await AuditLog.open(file.slice(0, -AUDIT_FILE.length), { log: silentLog });
    next.record({ ...CALL, who: "bob" });
    assert.deepEqual((await next.read(ALL)).map(({ who }) => who), ["ann", "bob"]);
  });
});

Deno.test("rule 8: refused calls are summarized once a period, in a limited number of entries", () => {
  const refusals = new Repeats(MAX_REFUSAL_KINDS);
  for (let i = 0; i <= 1_000; i++) assert.equal(refusals.add(i, DENIED).count, i);
  assert.deepEqual(refusals.endPeriod(), [{ ...DENIED, atMs: 1_000, count: 1_000 }]);
  assert.deepEqual(refusals.endPeriod(), []);
  assert.equal(refusals.isEmpty, true);
  const tallies = Array.from(
    { length: 1_000 },
    (_, i) => refusals.add(0, { ...DENIED, from: `h${i}` }).count,
  );
  assert.equal(tallies.filter((count) => count === 0).length, MAX_REFUSAL_KINDS + 1);
  for (const other of [{ ...DENIED, who: "ann" }, { ...DENIED, object: "web" }]) {
    assert.deepEqual(refusals.add(0, other), { ...other, atMs: 0, count: 0 });
  }
  assert.deepEqual(refusals.endPeriod(), [
    { ...DENIED, atMs: 0, from: "others", call: "others", count: 999 - MAX_REFUSAL_KINDS },
  ]);
});

Deno.test("identical calls share one entry a minute, and only entries are announced", async () => {
  using time = new FakeTime();
  await withLog(async (log, file) => {
    let announced = 0;
    log.onEntry = () => announced++;
    for (let minute = 0; minute < 3; minute++) {
      for (let i = 0; i < 100; i++) log.record({ ...CALL, who: "ann" });
      await time.tick(REPEAT_PERIOD_MS);
    }
    assert.deepEqual((await log.read(ALL)).map(({ count = 1 }) => count), [1, 99, 100, 100]);
    assert.deepEqual([announced, Deno.readTextFileSync(file).trim().split("\n").length], [4, 4]);
  }, { nowMs: () => Date.now() });
});

Deno.test("the entries count every call, also after a crash", async () => {
  using time = new FakeTime();
  const random = seededRandom(1);
  const totalOf = async (log: AuditLog) =>
    (await log.read(ALL)).reduce((sum, { count = 1 }) => sum + count, 0);
  await withLog(async (log, file) => {
    for (let calls = 0, round = 0; round < 20; round++) {
      for (let left = random.int(30); left > 0; left--, calls++) {
        log.record({ ...CALL, who: "ann", object: `${random.int(4)}` });
      }
      await time.tick(random.int(REPEAT_PERIOD_MS));
      assert.equal(await totalOf(log), calls);
      // A crash leaves the files as they are now.
      const [from, to] = [file.slice(0, -AUDIT_FILE.length), `${file}.${round}/`];
      Deno.mkdirSync(to);
      for (const { name } of Deno.readDirSync(from)) {
        if ([AUDIT_FILE, TALLY_FILE].includes(name)) Deno.copyFileSync(from + name, to + name);
      }
      for (const start of ["first", "second"]) {
        await using next = await AuditLog.open(to, { log: silentLog });
        assert.equal(await totalOf(next), calls, `${start} start after round ${round}`);
      }
    }
  });
});

Deno.test("unused shares go to the parties that need more", () => {
  const lines = (party: string, count: number) =>
    Array.from({ length: count }, (_, i) => ({ party, group: "", text: `${party}${i}`.padEnd(9) }));
  const { kept } = fairShare([...lines("a", 2), ...lines("b", 50), ...lines("c", 50)], 300);
  const counts = Object.groupBy(kept, ({ party }) => party);
  assert.deepEqual([counts.a!.length, counts.b!.length, counts.c!.length], [2, 14, 14]);
  assert.equal(counts.b!.at(-1)!.text.trim(), "b49");
  assert.deepEqual(fairShare(lines("a", 3), 30).removed, []);
});
