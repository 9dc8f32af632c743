import assert from "node:assert/strict";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { until } from "../../../tests/support/until.ts";
import { firstValue } from "./core/epochs.ts";
import { recoveredVote } from "./core/register.ts";
import { volumeScene } from "./testing.ts";
import { randomId } from "./vote_store.ts";

/** Three voters. n1 and n2 have chosen a value of which n3 and the records know nothing; then n2 has returned to a snapshot. */
async function scene() {
  const at = await volumeScene();
  const nodes = [await at.open("n1"), await at.open("n2"), await at.open("n3")];
  const [n1, n2, n3] = nodes.map(({ registers }) => registers);
  const volume = { id: randomId(), name: "pg", createdAtMs: 0, holder: "n3", holderName: "n3", copyId: "a" };
  const base = { ...firstValue(volume, [n1.voter, n2.voter, n3.voter]), leaseMs: 1_000 };
  for (const each of [n1, n2, n3]) await each.vote({ base });
  const disk = at.disks.get("n2")!;
  const snapshot = (await disk.read())!.slice();
  const value = { ...base, version: base.version + 1, holder: "n1" };
  for (const each of [n1, n2]) await each.vote({ base, ballot: { round: 1, proposer: "p" }, value });
  await disk.replace([snapshot]);
  return { ...at, n3, base, value };
}

Deno.test("a voter that returns from a snapshot renews no lease that it has ended", async () => {
  await using at = await scene();
  const { registers } = await at.open("n2");
  assert.deepEqual(await at.n3.confirmed(registers.voter), new Set());
});

Deno.test("a voter that returns from a snapshot learns its votes before it votes", async () => {
  await using at = await scene();
  const { registers } = await at.open("n2");
  assert.equal((await registers.vote({ base: at.base })).accepted?.value.holder, "n1");
});

Deno.test("a voter votes without an unreachable one, and learns from it when it is back", async () => {
  using time = new FakeTime();
  await using at = await scene();
  at.away.add("n1");
  const { registers } = await at.start("n2");
  assert.equal((await registers.vote({ base: at.base })).accepted, undefined);
  at.away.clear();
  await until("it has learned", async () => {
    await time.tick(500);
    return registers.votes.get(at.base.id)!.accepted;
  });
  at.away.add("n1");
  assert.equal((await time.run(at.n3.read(at.base))).value.holder, "n1");
});

Deno.test("voters that all start at once do not wait for each other", async () => {
  await using at = await scene();
  const nodes = [await at.open("n1"), await at.open("n2"), await at.open("n3")];
  const votes = await Promise.all(nodes.map(({ registers }) => registers.vote({ base: at.base })));
  assert.deepEqual(votes.map(({ accepted }) => accepted?.value.holder), ["n1", "n1", "n1"]);
});

Deno.test("a recovering voter keeps its own promise, and takes over those of others", async () => {
  await using at = await scene();
  const [low, high] = [1, 2].map((round) => ({ round, proposer: "p" }));
  const accepting = { chosen: at.base, promised: low, accepted: { ballot: low, value: at.value } };
  const promising = { chosen: at.base, promised: high };
  assert.equal(recoveredVote(promising, [accepting]), promising);
  assert.deepEqual(recoveredVote({ chosen: at.base }, [promising, accepting]), {
    ...accepting,
    promised: high,
  });
});

Deno.test("a voter that seems to be down is asked only if the others do not suffice", async () => {
  await using at = await scene();
  const { value } = await at.n3.read(at.base);
  at.misjudged.add("n2");
  at.calls.length = 0;
  assert((await at.n3.read(value)).isCurrent);
  assert(!at.calls.includes("n3 vote n2"));
  for (const set of [at.away, at.misjudged]) set.add("n1");
  assert((await at.n3.read(value)).isCurrent);
});
