import assert from "node:assert/strict";
import { awaitRoute, DuplicateStopGuard, PATIENCE_MS } from "./eviction.ts";

Deno.test("two instances that want to end in favor of each other both stay", () => {
  const nodes = [new DuplicateStopGuard(() => "serving"), new DuplicateStopGuard(() => "serving")];
  const dialogues = nodes.map((node) => node.depart("web", { nowMs: 0, stop: () => assert.fail("it ends") }));
  for (const dialogue of dialogues) assert.equal(dialogue.next().value, "ask");
  const answers = nodes.map((node) => node.presenceOf("web"));
  for (const dialogue of dialogues) {
    assert.equal(
      dialogue.next({ answer: answers.pop(), nowMs: 1 }).value,
      "the other instance is about to stop",
    );
  }
  assert.deepEqual(nodes.map((node) => node.presenceOf("web")), ["serving", "serving"]);
});

Deno.test("a node that never confirms its route delays a move only for a while", () => {
  const dialogue = awaitRoute(0);
  dialogue.next();
  assert.equal(dialogue.next({ answer: "silent", nowMs: PATIENCE_MS - 1 }).done, false);
  assert.equal(dialogue.next({ nowMs: PATIENCE_MS }).value, "ask");
  assert.deepEqual(dialogue.next({ answer: "silent", nowMs: PATIENCE_MS }), { done: true, value: false });
});
