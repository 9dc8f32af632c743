import assert from "node:assert/strict";
import { Bench, core, member, START_MS } from "./testing.ts";

Deno.test("of two members with the same id, the live one is used", () => {
  const gone = member("b", { name: "old-b", status: "failed" });
  const here = member("b", { name: "new-b" });
  for (const members of [[gone, here], [here, gone]]) {
    const a = core("a");
    const effects = a.members(START_MS, members);
    assert.deepEqual(a.nodes().map(({ name, life }) => [name, life]), [
      ["name-a", "live"],
      ["new-b", "live"],
    ]);
    assert.ok(!effects.some(({ kind }) => kind === "note"));
  }
});

Deno.test("of two live members with the same id, that with the lower name is used", () => {
  const [first, second] = [member("b", { name: "b1" }), member("b", { name: "b2" })];
  for (const members of [[first, second], [second, first]]) {
    const a = core("a");
    const notes = a.members(START_MS, members).filter((effect) => effect.kind === "note");
    assert.equal(a.nodes()[1].name, "b1");
    assert.deepEqual(notes.map(({ text }) => text), [
      'Node "b2" has the same node id as another member',
    ]);
  }
});

Deno.test("unchanged members cause no changes", () => {
  const a = core("a");
  const [b, c] = [member("b"), member("c")];
  a.members(START_MS, [b, c]);
  a.members(START_MS + 1, [{ ...b, status: "failed" }, c]);
  assert.equal(a.nodes()[1].life, "failed");
  a.members(START_MS + 2, [b, c]);
  assert.deepEqual(a.nodes().map(({ life }) => life), ["live", "live", "live"]);
  assert.deepEqual(a.members(START_MS + 3, [b, c]), []);
});

Deno.test("single changes among many members are detected", () => {
  const a = core("a");
  const members = Array.from({ length: 20 }, (_, i) => member(`n${i}`));
  const lives = () => new Map(a.nodes().map(({ id, life }) => [id, life]));
  a.members(START_MS, members);
  a.members(START_MS + 1, members.with(7, { ...members[7], status: "failed" }));
  assert.deepEqual([lives().get("n6"), lives().get("n7"), lives().get("n8")], ["live", "failed", "live"]);
  a.members(START_MS + 2, members.with(7, member("other")));
  assert.deepEqual([lives().get("n7"), lives().get("other"), lives().size], [undefined, "live", 21]);
  a.members(START_MS + 3, members.slice(0, 7));
  assert.deepEqual([...lives().keys()], ["a", "n0", "n1", "n2", "n3", "n4", "n5", "n6"]);
});

Deno.test("duplicate ids are detected incrementally", () => {
  const a = core("a");
  const [first, second] = [member("b", { name: "b1" }), member("b", { name: "b2" })];
  a.members(START_MS, [first, second, member("c")]);
  a.members(START_MS + 1, [first, { ...second, status: "failed" }, member("c")]);
  assert.deepEqual(a.nodes().map(({ name, life }) => [name, life])[1], ["b1", "live"]);
});

Deno.test("a member that had left before this node learned of it was never heard, and its state is unconfirmed at its return", () => {
  const bench = new Bench();
  bench.add("a");
  const b = bench.add("b"), c = core("c");
  bench.advance(20_000);
  c.members(bench.nowMs, [member("a", { status: "left" }), member("b")]);
  for (const update of b.updates()) c.learned(bench.nowMs, update, "b");
  const { incarnation, lastAliveMs } = c.reads.presence("a");
  assert.deepEqual([incarnation, lastAliveMs], [1_000n, undefined]);
  c.members(bench.nowMs, [member("a"), member("b")]);
  assert.ok(c.reads.presence("a").isUnconfirmed);
  assert.ok(!b.reads.presence("a").isUnconfirmed);
});
