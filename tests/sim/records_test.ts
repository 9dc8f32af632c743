import assert from "node:assert/strict";
import { seededRandom } from "../../gossip/random.ts";
import type { RecordKey } from "../../agent/cluster/records/core/kinds.ts";
import type { SignedRecord } from "../../agent/cluster/records/core/record.ts";
import { contentOf, MAX_TOMBSTONES, RecordCluster, type RecordMember } from "./record_cluster.ts";

const DAY_MS = 24 * 3_600_000;
const SEEDS = 12;
const STEPS = 60;

const bytes = (text: string) => new TextEncoder().encode(text);

const appsOf = ({ store }: RecordMember) => store.list("app/").map(({ key }) => key);

/** Removes so many other applications that all earlier tombstones are evicted. */
async function compactAll({ name, store }: RecordMember): Promise<void> {
  const earlier = [...store.table.records].filter(({ key, value }) => key.startsWith("app/") && !value);
  for (let i = 0; i <= 2 * MAX_TOMBSTONES; i++) {
    const { key } = await store.put(`app/${name}-${store.table.counter}`, bytes("preview"));
    await store.remove(key);
  }
  assert.deepEqual(earlier.filter(({ key }) => store.table.get(key)), []);
}

function assertSame(cluster: Pick<RecordCluster, "members">, what: string): void {
  const [first, ...others] = cluster.members.map(({ store }) => contentOf(store.table));
  for (const other of others) assert.deepEqual(other, first, what);
}

Deno.test("records are equal on all members after partitions, crashes, clock jumps and bad disks", async () => {
  for (let seed = 1; seed <= SEEDS; seed++) {
    const random = seededRandom(seed);
    const cluster = await RecordCluster.start(5, random);
    const pick = <T>(items: readonly T[]): T => items[random.int(items.length)];
    let isTampered = false;
    /** Every write and removal that resolved. */
    const written: SignedRecord[] = [];
    for (let step = 0; step < STEPS; step++) {
      const member = pick(cluster.members);
      const key = `app/${random.int(6)}`;
      switch (member.isUp ? random.int(12) : 11) {
        case 0:
        case 1:
        case 2:
        case 3:
        case 4: {
          written.push(await member.store.put(key as RecordKey, bytes(`${step}`)) as SignedRecord);
          break;
        }
        case 5:
          await member.store.remove(key);
          written.push(...[member.store.table.get(key)].filter((each) => each !== undefined));
          break;
        case 6:
          await member.store.put(`denied/${step}`, bytes("x"));
          break;
        case 7:
          for (const each of cluster.members) each.side = random.int(2);
          break;
        case 8:
          for (const each of cluster.members) each.side = 0;
          break;
        case 9:
          member.skewMs = Math.round((random.float() - 0.5) * 20 * DAY_MS);
          break;
        case 10:
          member.isUp = false;
          if (random.int(4) === 0 && seed % 2 === 0) {
            isTampered = true;
            tamper(member, random.int(3), random.int(1 << 20));
          }
          break;
        case 11:
          await cluster.restart(member);
      }
      await cluster.pass(random.int(30_000), 1 + random.int(3));
    }
    await cluster.settle();
    assertSame(cluster, `seed ${seed}`);
    if (!isTampered) assertNothingIsLost(cluster, written, seed);
  }
});

Deno.test("a member that has missed an evicted tombstone brings back no removed record", async () => {
  const cluster = await RecordCluster.start(3, seededRandom(1));
  const [a, b, away] = cluster.members;
  for (const key of ["app/kept", "app/removed"]) await a.store.put(key as RecordKey, bytes("1"));
  await cluster.pass(30_000);
  away.side = 1;
  await away.store.put("app/own", bytes("2"));
  await away.store.put("denied/x", bytes("3"));
  await cluster.pass(30_000);
  away.isUp = false;
  await b.store.remove("app/removed");
  await compactAll(b);
  await cluster.pass(40 * DAY_MS, 100);
  await a.store.put("app/new", bytes("4"));
  away.skewMs = -40 * DAY_MS;
  await cluster.restart(away);
  const changes: [string, boolean][] = [];
  for (const { name, store } of cluster.members) {
    store.listen("app/removed", ({ value }) => changes.push([name, value !== undefined]));
  }
  await cluster.settle();
  await cluster.restart(away);
  assertSame(cluster, "after the return");
  assert.deepEqual(appsOf(a), ["app/kept", "app/new", "app/own"]);
  assert.ok(a.store.get("denied/x"));
  assert.deepEqual(changes, [[away.name, false]]);
  assert.deepEqual(away.store.table.history.map(({ record }) => record.key), ["app/removed"]);
  assert.deepEqual(away.lost, away.store.table.history);
});

Deno.test("evictions on all sides of partitions drop what was removed, and nothing else", async () => {
  for (let seed = 1; seed <= 4; seed++) {
    const random = seededRandom(seed);
    const cluster = await RecordCluster.start(4, random);
    const expected = new Set<string>();
    for (let step = 0; step < 2 * STEPS; step++) {
      const member = cluster.members[random.int(4)];
      const known = appsOf(member);
      if (known.length > random.int(8)) {
        const key = known[random.int(known.length)];
        await member.store.remove(key);
        expected.delete(key);
      } else expected.add((await member.store.put(`app/${step}`, bytes("1"))).key);
      if (random.int(10) === 0) member.side = random.int(3);
      if (random.int(10) === 0) member.skewMs = (random.int(840) - 420) * DAY_MS;
      if (random.int(3) === 0) await cluster.pass(DAY_MS, 2);
    }
    await cluster.settle();
    assert.ok(cluster.members[0].store.list("eviction/").length > 0);
    assert.equal(new Set(cluster.members.map(({ store }) => store.table.digest)).size, 1, `seed ${seed}`);
    assert.deepEqual(appsOf(cluster.members[0]), [...expected].sort(), `seed ${seed}`);
  }
});

Deno.test("an eviction on one side of a partition does not displace one on the other", async () => {
  const cluster = await RecordCluster.start(2, seededRandom(1));
  const [a, b] = cluster.members;
  await a.store.put("app/removed", bytes("1"));
  await compactAll(a);
  await cluster.settle();
  b.side = 1;
  await a.store.remove("app/removed");
  await compactAll(a);
  while (b.store.table.counter <= a.store.table.counter) await b.store.put("secret/busy", bytes("1"));
  await compactAll(b);
  await cluster.settle();
  await cluster.restart(a);
  await cluster.settle();
  assert.deepEqual(cluster.members.map(appsOf), [[], []]);
});

Deno.test("a cut-off member with a damaged file evicts no live record of the others", async () => {
  const cluster = await RecordCluster.start(3, seededRandom(1));
  const [a, , stale] = cluster.members;
  for (const key of ["app/damaged", "app/again", "app/removed"]) {
    await a.store.put(key as RecordKey, bytes("1"));
  }
  await a.store.remove("app/again");
  await cluster.pass(30_000);
  stale.side = 1;
  tamper(stale, 2, new TextDecoder("latin1").decode(stale.disk.content).indexOf("app/damaged"));
  await cluster.restart(stale);
  assert.deepEqual(appsOf(stale), ["app/removed"]);
  await a.store.put("app/again", bytes("2"));
  await stale.store.remove("app/removed");
  await compactAll(stale);
  await cluster.settle();
  assertSame(cluster, "after the return");
  assert.deepEqual(appsOf(a), ["app/again", "app/damaged"]);
});

Deno.test("removed records do not return through a new member", async () => {
  for (const isNewFirst of [true, false]) {
    const cluster = await RecordCluster.start(3, seededRandom(1));
    const [a, b, away] = cluster.members;
    for (const key of ["app/kept", "app/removed"]) await a.store.put(key as RecordKey, bytes("1"));
    await cluster.pass(30_000);
    away.isUp = false;
    await b.store.remove("app/removed");
    await compactAll(b);
    await cluster.pass(40 * DAY_MS, 100);
    const added = await cluster.add("new");
    await added.store.put("app/new", bytes("2"));
    await cluster.restart(away);
    const [one, two] = isNewFirst ? [added, away] : [away, added];
    for (const [from, to] of [[one, two], [two, one], [one, two]]) {
      to.sync.heard(from.name, from.store.table.digest);
      await to.sync.tick();
    }
    await cluster.settle();
    assertSame(cluster, `new first: ${isNewFirst}`);
    assert.deepEqual(appsOf(a), ["app/kept", "app/new"]);
  }
});

Deno.test("nodes that join a long isolated one together do not remove its records", async () => {
  const cluster = await RecordCluster.start(2, seededRandom(1));
  const [alone, former] = cluster.members;
  await alone.store.put("app/x", bytes("1"));
  await cluster.pass(30_000);
  former.isUp = false;
  await cluster.pass(40 * DAY_MS, 100);
  const [one, two] = [await cluster.add("one"), await cluster.add("two")];
  await one.store.put("app/y", bytes("2"));
  for (const [from, to] of [[one, two], [two, one], [two, alone]]) {
    to.sync.heard(from.name, from.store.table.digest);
    await to.sync.tick();
  }
  await cluster.pass(60_000);
  assertSame({ members: [alone, one, two] }, "after both have joined");
  assert.deepEqual(alone.store.list("").map(({ key }) => key), ["app/x", "app/y"]);
});

Deno.test("a new member is behind until it has fetched the records of another one", async () => {
  const cluster = await RecordCluster.start(2, seededRandom(1));
  const [a] = cluster.members;
  await a.store.put("app/x", bytes("1"));
  const added = await cluster.add("new");
  assert.equal(added.sync.isBehind, false);
  added.sync.heard(a.name, a.store.table.digest);
  assert.equal(added.sync.isBehind, true);
  await added.sync.tick();
  assert.equal(added.sync.isBehind, false);
  assertSame({ members: [a, added] }, "after the transfer");
});

Deno.test("a node that was alone for weeks gives its records to a new one", async () => {
  for (const formerMembers of [0, 1]) {
    const cluster = await RecordCluster.start(1 + formerMembers, seededRandom(1));
    const [alone, former] = cluster.members;
    await alone.store.put("app/x", bytes("1"));
    await cluster.pass(30_000);
    if (former !== undefined) former.isUp = false;
    await cluster.pass(40 * DAY_MS, 100);
    const added = await cluster.add("new");
    await added.store.put("app/y", bytes("2"));
    await cluster.pass(60_000);
    assertSame({ members: [alone, added] }, `${formerMembers} former members`);
    assert.deepEqual(alone.store.list("").map(({ key }) => key), ["app/x", "app/y"]);
  }
});

Deno.test("members that were all away keep the records of each", async () => {
  const cluster = await RecordCluster.start(2, seededRandom(1));
  const [a, b] = cluster.members;
  await a.store.put("app/both", bytes("1"));
  await cluster.pass(30_000);
  b.side = 1;
  await cluster.pass(40 * DAY_MS, 100);
  await a.store.put("app/a", bytes("2"));
  await b.store.put("app/b", bytes("3"));
  await cluster.settle();
  assertSame(cluster, "after the return");
  assert.deepEqual(appsOf(a), ["app/a", "app/b", "app/both"]);
});

Deno.test("a member whose clock jumps by a year loses no record and brings back none", async () => {
  for (const skewMs of [365 * DAY_MS, -365 * DAY_MS]) {
    const cluster = await RecordCluster.start(3, seededRandom(1));
    const [a, b, wrong] = cluster.members;
    for (const key of ["app/1", "app/2"]) await a.store.put(key as RecordKey, bytes("1"));
    await cluster.pass(30_000);
    wrong.side = 1;
    await wrong.store.put("app/own", bytes("2"));
    wrong.skewMs = skewMs;
    await cluster.pass(30_000);
    wrong.side = 0;
    await cluster.pass(60_000);
    await b.store.remove("app/1");
    await wrong.store.remove("app/2");
    await cluster.pass(3 * 3_600_000, 20);
    await cluster.restart(wrong);
    await cluster.settle();
    assertSame(cluster, `${skewMs}`);
    assert.deepEqual(appsOf(a), ["app/own"]);
  }
});

Deno.test("a member whose disk returns an old file catches up; its next write is not lost silently", async () => {
  const cluster = await RecordCluster.start(3, seededRandom(1));
  const [a, old] = cluster.members;
  await old.store.put("app/x", bytes("1"));
  await cluster.pass(30_000);
  const { content } = old.disk;
  await old.store.put("app/x", bytes("2"));
  await old.store.put("app/y", bytes("3"));
  await cluster.pass(30_000);
  old.disk.content = content;
  await cluster.restart(old);
  // The same version as a write that the other members have.
  await old.store.put("app/x", bytes("4"));
  await cluster.settle();
  assertSame(cluster, "after the restart");
  const current = new TextDecoder().decode(a.store.get("app/x")!.value);
  const lost = cluster.members.flatMap((each) => each.lost).map(({ record }) =>
    new TextDecoder().decode(record.value)
  );
  assert.deepEqual([current, ...lost].filter((each) => each === "4").length > 0, true);
  assert.equal(old.store.list("app/").length, 2);
});

function tamper({ disk }: RecordMember, how: number, at: number): void {
  const content = disk.content!;
  if (how === 0) disk.content = undefined;
  else if (how === 1) disk.content = content.slice(0, at % (content.length + 1));
  else content[at % content.length] ^= 0x10;
}

/** Every written value is current, in a history, or was known to a later writer. */
function assertNothingIsLost(
  { members }: RecordCluster,
  written: readonly SignedRecord[],
  seed: number,
): void {
  const kept = members.flatMap(({ store: { table } }) => [
    ...table.records,
    ...table.history.map(({ record }) => record),
  ]);
  const known = new Set(kept.map(nameOf));
  for (const { key, ancestors } of written) {
    for (const each of ancestors.split(" ")) known.add(`${key} ${each}`);
  }
  const lost = written.filter((record) => record.value !== undefined && !known.has(nameOf(record)));
  assert.deepEqual(lost.map(nameOf), [], `seed ${seed}`);
}

function nameOf({ key, version: { counter, writer } }: SignedRecord): string {
  return `${key} ${counter}@${writer.slice(0, 8)}`;
}
