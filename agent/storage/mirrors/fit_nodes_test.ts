import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { VmSpawnRequestSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { fake } from "../../../tests/support/fake.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { CROWDED_MS, FIT_MS, FitNodes, type FitNodesOptions, type GroupFit, UNFIT_MS } from "./fit_nodes.ts";

const NODE = { id: "pi", name: "pi", isEligible: true, isUnfit: false, hasGroup: false };
const ROOM_FOR_TWO = { needs: { milliCpus: 0, memoryBytes: 2 }, room: { milliCpus: 0, memoryBytes: 5 } };

/** Returns a function that asks the node about a group, and tells what follows. */
function judgeBy(ofGroup: () => Promise<GroupFit>) {
  const { signal } = new AbortController();
  const fit = new FitNodes(
    fake<FitNodesOptions>({ fitness: { ofGroup }, signal, log: { info() {}, debug() {} } }),
  );
  const members = [create(VmSpawnRequestSchema)];
  return async (key: string, nodeIds = [NODE.id]) => {
    const group = fit.describe(key, { members, nodeIds });
    await fit.ask(group, [NODE.id]);
    const { isEligible, isUnfit } = fit.judge(group, NODE);
    return isEligible ? "fit" : isUnfit ? "replace" : "avoid";
  };
}

Deno.test("a mirror is replaced after lasting refusals, and not for silence", async () => {
  using time = new FakeTime();
  const answers = ["no", "yes", "silence", "no", "no", "no"], results = [];
  const judge = judgeBy(() => {
    const answer = answers.shift();
    if (answer === "silence") return Promise.reject(new Error("timeout"));
    return Promise.resolve({ ...ROOM_FOR_TWO, refusal: answer === "no" ? "it has no GPU" : undefined });
  });
  for (; answers.length > 0; await time.tick(FIT_MS)) results.push(await judge("db"));
  assert.deepEqual(results, ["avoid", "fit", "avoid", "avoid", "avoid", "replace"]);
});

Deno.test("the groups of a node share the room of their mirror", async () => {
  using _time = new FakeTime();
  const judge = judgeBy(() => Promise.resolve(ROOM_FOR_TWO));
  assert.deepEqual([await judge("b"), await judge("c"), await judge("a", [])], ["fit", "fit", "avoid"]);
  assert.deepEqual([await judge("d"), await judge("c")], ["avoid", "fit"]);
});

Deno.test("a mirror outlasts a passing lack of room, but not a service that has outgrown it", async () => {
  using time = new FakeTime();
  const rows = [
    [{ room: { milliCpus: 0, memoryBytes: 1 } }, CROWDED_MS],
    [{ needs: { milliCpus: 0, memoryBytes: 6 } }, UNFIT_MS],
  ] as const;
  for (const [change, graceMs] of rows) {
    let answer: GroupFit = ROOM_FOR_TWO;
    const judge = judgeBy(() => Promise.resolve(answer));
    assert.equal(await judge("db"), "fit");
    answer = { ...answer, ...change, refusal: "too little memory is left" };
    for (let unfitMs = 0; unfitMs <= graceMs; unfitMs += FIT_MS) {
      await time.tick(FIT_MS);
      assert.equal(await judge("db"), unfitMs < graceMs ? "avoid" : "replace");
    }
  }
});
