import assert from "node:assert/strict";
import { FakeTime } from "../../tests/support/fake_time.ts";
import { runCommand } from "./command.ts";
import { whileProgressing } from "./progress.ts";

Deno.test("work that advances now and then outlasts its timeout many times", async () => {
  using time = new FakeTime();
  const { promise, resolve } = Promise.withResolvers<string>();
  let readings = 0;
  const counter = () => {
    if (++readings === 150) resolve("done");
    return Promise.resolve(Math.floor(readings / 20));
  };
  assert.equal(await time.run(whileProgressing(() => promise, { counter, idleMs: 30 })), "done");
});

Deno.test("work that stands still is aborted, and not awaited", async () => {
  using time = new FakeTime();
  let given: AbortSignal | undefined;
  const work = (signal: AbortSignal) => new Promise(() => given = signal);
  const watched = whileProgressing(work, { counter: () => Promise.resolve(1), idleMs: 30 });
  await assert.rejects(time.run(watched), { code: "timeout" });
  assert.ok(given?.aborted);
});

Deno.test("a program without input or output is killed", async () => {
  await assert.rejects(
    runCommand({ program: "sleep", args: ["infinity"], timeoutMs: Infinity, idleMs: 30 }),
    {
      code: "timeout",
      message: /"sleep": it has made no progress/,
    },
  );
});
