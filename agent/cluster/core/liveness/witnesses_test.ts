import assert from "node:assert/strict";
import { seededRandom } from "../../../../gossip/random.ts";
import { MAX_WITNESSES, WITNESS_RETRY_MS } from "../limits.ts";
import { Witnesses } from "./witnesses.ts";

/** Simulates five nodes of which `x` failed. `answer` returns the nodes that a witness cannot reach. */
function judged(answer: (nodeId: string) => string[] | undefined) {
  const witnesses = new Witnesses(seededRandom(1));
  const agree = (nowMs: number) => witnesses.agree("x", { deadMs: 0, known: 5, nowMs });
  const ask = (nowMs: number) => {
    const questions = witnesses.due(nowMs, () => ["b", "c", "d"]);
    for (const question of questions) {
      const unreachable = answer(question.nodeId);
      if (unreachable !== undefined) witnesses.answered(question, unreachable);
    }
    return questions.map(({ nodeId }) => nodeId).sort();
  };
  return { witnesses, agree, ask };
}

Deno.test("a failure is confirmed by the node's silence and enough witnesses", () => {
  const { agree, ask } = judged((nodeId) => nodeId === "x" || nodeId === "d" ? undefined : ["x"]);
  assert.equal(agree(0), false);
  assert.deepEqual(ask(0), ["b", "c", "d", "x"]);
  assert.equal(agree(WITNESS_RETRY_MS - 1), false);
  assert.equal(agree(WITNESS_RETRY_MS), true);
});

Deno.test("a node that responds or is reachable by others has not failed", () => {
  let isBack = true;
  const alive = judged((nodeId) => nodeId !== "x" ? ["x"] : isBack ? [] : undefined);
  const seen = judged((nodeId) => nodeId === "x" ? undefined : nodeId === "b" ? ["x"] : []);
  for (const { agree, ask } of [alive, seen]) {
    agree(0);
    ask(0);
    assert.equal(agree(WITNESS_RETRY_MS), false);
    assert.equal(ask(WITNESS_RETRY_MS).length, 4, "they are asked again");
  }
  isBack = false;
  alive.agree(2 * WITNESS_RETRY_MS);
  alive.ask(2 * WITNESS_RETRY_MS);
  assert.equal(alive.agree(3 * WITNESS_RETRY_MS), true);
});

Deno.test("rule 8: the number of concurrent witnesses is limited", () => {
  const witnesses = new Witnesses(seededRandom(1));
  witnesses.agree("x", { deadMs: 0, known: 100, nowMs: 0 });
  const others = Array.from({ length: 98 }, (_, i) => `n${i}`);
  assert.equal(witnesses.due(0, () => others).length, MAX_WITNESSES + 1, "and the node itself");
  witnesses.forget("x");
  assert.equal(witnesses.size, 0);
});
