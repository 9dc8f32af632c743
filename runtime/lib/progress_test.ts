import assert from "node:assert/strict";
import { runCommand } from "./command.ts";
import { whileProgressing } from "./progress.ts";

Deno.test("work that advances now and then outlasts its timeout many times", async () => {
  const { promise, resolve } = Promise.withResolvers<string>();
  let readings = 0;
  const counter = () => {
    if (++readings === 150) resolve("done");
    return Promise.resolve(Math.floor(readings / 20));
  };
  assert.equal(await whileProgressing(() => promise, { counter, idleMs: 30 }), "done");
});

Deno.test("work that stands still is aborted, and not awaited", async () => {
  let given: AbortSignal | undefined;
  const work = (signal: AbortSignal) => new Promise(() => given = signal);
  await assert.rejects(whileProgressing(work, { counter: () => Promise.resolve(1), idleMs: 30 }), {
    code: "timeout",
  });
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
