import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { VmSpawnRequestSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { fake } from "../../../tests/support/fake.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import {
  CROWDED_MS,
  type EligibilityAnswer,
  ELIGIBLE_MS,
  EligibleNodes,
  type EligibleNodesOptions,
  INELIGIBLE_MS,
} from "./eligible_nodes.ts";

const NODE = { id: "pi", name: "pi", isEligible: true, isIneligible: false, hasGroup: false };
const CAPACITY_FOR_TWO = {
  needs: { milliCpus: 0, memoryBytes: 2 },
  capacity: { milliCpus: 0, memoryBytes: 5 },
};

/** Returns a function that asks the node about a group, and tells what follows. */
function judgeBy(ofGroup: () => Promise<EligibilityAnswer>) {
  const { signal } = new AbortController();
  const eligible = new EligibleNodes(
    fake<EligibleNodesOptions>({ eligibility: { ofGroup }, signal, log: { info() {}, debug() {} } }),
  );
  const members = [create(VmSpawnRequestSchema)];
  return async (key: string, nodeIds = [NODE.id]) => {
    const group = eligible.describe(key, { members, nodeIds });
    await eligible.ask(group, [NODE.id]);
    const { isEligible, isIneligible } = eligible.judge(group, NODE);
    return isEligible ? "fit" : isIneligible ? "replace" : "avoid";
  };
}

Deno.test("a mirror is replaced after lasting refusals, and not for silence", async () => {
  using time = new FakeTime();
  const answers = ["no", "yes", "silence", "no", "no", "no"], results = [];
  const judge = judgeBy(() => {
    const answer = answers.shift();
    if (answer === "silence") return Promise.reject(new Error("timeout"));
    return Promise.resolve({ ...CAPACITY_FOR_TWO, refusal: answer === "no" ? "it has no GPU" : undefined });
  });
  for (; answers.length > 0; await time.tick(ELIGIBLE_MS)) results.push(await judge("db"));
  assert.deepEqual(results, ["avoid", "fit", "avoid", "avoid", "avoid", "replace"]);
});

Deno.test("the groups of a node share the capacity of their mirror", async () => {
  using _time = new FakeTime();
  const judge = judgeBy(() => Promise.resolve(CAPACITY_FOR_TWO));
  assert.deepEqual([await judge("b"), await judge("c"), await judge("a", [])], ["fit", "fit", "avoid"]);
  assert.deepEqual([await judge("d"), await judge("c")], ["avoid", "fit"]);
});

Deno.test("a mirror outlasts a brief lack of capacity, but not a service that outgrows it", async () => {
  using time = new FakeTime();
  const rows = [
    [{ capacity: { milliCpus: 0, memoryBytes: 1 } }, CROWDED_MS],
    [{ needs: { milliCpus: 0, memoryBytes: 6 } }, INELIGIBLE_MS],
  ] as const;
  for (const [change, graceMs] of rows) {
    let answer: EligibilityAnswer = CAPACITY_FOR_TWO;
    const judge = judgeBy(() => Promise.resolve(answer));
    assert.equal(await judge("db"), "fit");
    answer = { ...answer, ...change, refusal: "too little memory is left" };
    for (let ineligibleMs = 0; ineligibleMs <= graceMs; ineligibleMs += ELIGIBLE_MS) {
      await time.tick(ELIGIBLE_MS);
      assert.equal(await judge("db"), ineligibleMs < graceMs ? "avoid" : "replace");
    }
  }
});
