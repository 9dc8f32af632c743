import assert from "node:assert/strict";
import { firstValue } from "./epochs.ts";
import { changeRegister, MAX_ROUNDS } from "./register.ts";
import { MAX_VOTERS, wantedVoters } from "./voter_choice.ts";

const live = Array.from({ length: MAX_VOTERS + 4 }, (_, i) => ({ id: `v${i}`, nodeId: `n${i}` }));

Deno.test("rule 8: a register has five voters at most", () => {
  assert.deepEqual(wantedVoters([], { live, stateOf: () => "live" }), live.slice(0, MAX_VOTERS));
});

Deno.test("rule 8: a proposer that loses every round gives up", () => {
  const volume = { id: "v", name: "pg", createdAtMs: 0, holder: "n0", holderName: "n0", copyId: "c" };
  const chosen = firstValue(volume, live.slice(0, 1));
  const operation = changeRegister(chosen, { proposer: "a", update: (current) => current });
  let [step, rounds] = [operation.next(), 0];
  for (; !step.done; rounds++) {
    const promised = { round: step.value.request.ballot!.round + 1, proposer: "b" };
    step = operation.next([{ chosen, promised }]);
  }
  assert.deepEqual([rounds, step.value.isCurrent], [MAX_ROUNDS, false]);
});
