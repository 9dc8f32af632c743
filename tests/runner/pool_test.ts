import assert from "node:assert/strict";
import { FakeTime } from "../support/fake_time.ts";
import { runPooled } from "./pool.ts";

Deno.test("a pool grows only while CPU time is left over, and shrinks when none is", async () => {
  using time = new FakeTime();
  const running: (() => void)[] = [];
  const task = () => new Promise<void>((end) => running.push(end));
  let idleMs = 0, isIdle = false;
  const ended = runPooled(Array(6).fill(task), { min: 2, max: 4 }, () => idleMs += isIdle ? 2_000 : 0);
  await time.tick(60_000);
  assert.equal(running.length, 2);
  isIdle = true;
  await time.tick(60_000);
  assert.equal(running.length, 4);
  isIdle = false;
  for (const count of [3, 2, 2, 2, 1, 0]) {
    running.pop()!();
    await time.tick(60_000);
    assert.equal(running.length, count);
  }
  await ended;
});
