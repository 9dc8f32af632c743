import assert from "node:assert/strict";
import { LIGHT_TIMERS } from "./light_timers.ts";

Deno.test("a light timer passes its arguments, and a cleared one does not fire", async () => {
  const fired: unknown[] = [];
  const note = (...args: unknown[]) => void fired.push(args);
  LIGHT_TIMERS.clearTimeout(LIGHT_TIMERS.setTimeout(note, 1, "cleared"));
  LIGHT_TIMERS.clearTimeout(LIGHT_TIMERS.setTimeout(note, 1, "cleared after unref").unref());
  LIGHT_TIMERS.clearTimeout(setTimeout(note, 1, "Node's"));
  LIGHT_TIMERS.clearTimeout(undefined);
  LIGHT_TIMERS.setTimeout(note, 1, "a", 2);
  await new Promise((resolve) => LIGHT_TIMERS.setTimeout(resolve, 20));
  assert.deepEqual(fired, [["a", 2]]);
});

Deno.test("a light timer accepts every delay that setTimeout accepts", async () => {
  const delays = [undefined, 0, -1, 0.5, 1.5, NaN, Infinity, 2 ** 31];
  const timers = delays.map((ms) => new Promise((resolve) => LIGHT_TIMERS.setTimeout(resolve, ms, ms)));
  assert.deepEqual(await Promise.all(timers), delays);
});

Deno.test("a light timer keeps the process running, unless it is cleared or unreferenced", async () => {
  const script = `import { LIGHT_TIMERS } from "${import.meta.resolve("./light_timers.ts")}";
    const { setTimeout, clearTimeout } = LIGHT_TIMERS;
    clearTimeout(setTimeout(console.log, 60_000, "cleared"));
    Deno.unrefTimer(setTimeout(console.log, 60_000, "late"));
    setTimeout(() => setTimeout(console.log, 20, "referenced") && console.log("unreferenced"), 1).unref();
    setTimeout(() => {}, 50);`;
  const { stdout } = await new Deno.Command(Deno.execPath(), { args: ["eval", script] }).output();
  assert.equal(new TextDecoder().decode(stdout), "unreferenced\nreferenced\n");
});
