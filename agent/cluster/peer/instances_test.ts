import assert from "node:assert/strict";
import { setImmediate } from "node:timers/promises";
import { Instances, RECHECK_MS } from "./instances.ts";

const ORIGINAL = { nodeId: "n2", id: "first", host: "10.0.0.2" };
const OTHER = { nodeId: "n2", id: "second", host: "10.0.0.9" };

/** A node that finds the instance `answer` at the address of n2. */
function scene(answer: string | undefined) {
  const at = { answer, nowMs: 0, challenges: 0, reported: [] as string[] };
  const instances = new Instances({
    id: "own",
    resolve: () => ORIGINAL,
    challenge: () => (at.challenges++, Promise.resolve(at.answer)),
    nowMs: () => at.nowMs,
  });
  instances.onClone = ({ host }) => at.reported.push(host);
  return { at, instances };
}

Deno.test("a clone is refused even if it calls first, and is reported once", async () => {
  const { at, instances } = scene(ORIGINAL.id);
  const verdicts = await Promise.all([OTHER, OTHER, ORIGINAL].map((each) => instances.isClone(each)));
  assert.deepEqual([verdicts, at.reported, at.challenges], [[true, true, false], [OTHER.host], 1]);
});

Deno.test("a node is challenged only when its agent has restarted", async () => {
  const { at, instances } = scene("restarted");
  for (const id of ["first", "first", "restarted", "restarted"]) {
    assert(!await instances.isClone({ ...ORIGINAL, id }));
    at.nowMs += RECHECK_MS;
  }
  assert.equal(at.challenges, 1);
});

Deno.test("an instance at another address is served only while the former one is silent", async () => {
  const { at, instances } = scene(undefined);
  assert(!await instances.isClone(OTHER));
  Object.assign(at, { answer: ORIGINAL.id, nowMs: RECHECK_MS });
  await instances.isClone(OTHER);
  await setImmediate();
  assert(await instances.isClone(OTHER));
});
