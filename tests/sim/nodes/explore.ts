/**
 * Runs new seeds of the simulation of whole nodes, one after the other (`deno task sim:explore`). `--minutes` is the duration, `--seed`
 * the first seed, and each `--fault` a round in place of the random ones.
 *
 * @module
 */
import { parseArgs } from "node:util";
import { simulate } from "./simulate.ts";

const { values } = parseArgs({
  args: Deno.args,
  options: {
    minutes: { type: "string", default: "60" },
    seed: { type: "string", default: String(Math.floor(Date.now() / 1_000)) },
    fault: { type: "string", multiple: true },
  },
});
const endMs = 60_000 * Number(values.minutes), failed: number[] = [];
if (!(endMs > 0) || !/^\d+$/.test(values.seed)) {
  throw new Error("Cannot explore: --minutes and --seed take positive numbers");
}
let total = 0;
for (let seed = Number(values.seed); performance.now() < endMs; seed++) {
  const { rounds, failure } = await simulate(seed, values.fault);
  total += rounds;
  if (failure !== undefined) failed.push(seed);
  console.log(failure ?? `Seed ${seed} passes ${rounds} rounds.`);
}
const rate = Math.round(total * 3_600_000 / performance.now());
console.log(`${total} rounds, ${rate} an hour. Failed seeds: ${failed.join(", ") || "none"}.`);
Deno.exitCode = failed.length > 0 ? 1 : 0;
