import assert from "node:assert/strict";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { PendingMoves } from "../placement/pending_moves.ts";
import { refusal } from "./cluster_moves.ts";
import { FailingVolumeMoves, FAILURE_SHOWN_MS } from "./failing_volumes.ts";

Deno.test("a failed move off a failing volume is published while it is being repeated", async () => {
  using time = new FakeTime();
  const pendingMoves = new PendingMoves(() => {});
  const move = (id: string) => {
    throw refusal(id, "precondition", "no node has enough memory");
  };
  using moves = new FailingVolumeMoves({ move }, pendingMoves);
  for (let attempt = 0; attempt < 2; attempt++) {
    await assert.rejects(moves.move("db", new AbortController().signal), /Cannot move workload "db"/);
    await time.tick(FAILURE_SHOWN_MS - 1);
    assert.equal(pendingMoves.of("db")?.reason, "no node has enough memory");
  }
  await time.tick(1);
  assert.equal(pendingMoves.of("db"), undefined);
});
