/**
 * `deno task fuzz [FUZZER [CASES [SEED]]]`: the long run of one fuzzer, or of all. Without a seed it uses a random one.
 *
 * @module
 */
import { fuzzGossip } from "./gossip.ts";
import { fuzzHpack } from "./hpack.ts";
import { fuzzHttp1 } from "./http1.ts";
import { fuzzPolicy } from "./policy.ts";

const FUZZERS = {
  gossip: { fuzz: fuzzGossip, cases: 20_000_000 },
  http1: { fuzz: fuzzHttp1, cases: 2_000_000 },
  hpack: { fuzz: fuzzHpack, cases: 2_000_000 },
  policy: { fuzz: fuzzPolicy, cases: 1_000_000 },
};

const [wanted, count, seed = Math.floor(Math.random() * 0x7fff_ffff)] = Deno.args;
if (wanted !== undefined && !(wanted in FUZZERS)) {
  throw new Error(`Cannot fuzz "${wanted}": choose one of ${Object.keys(FUZZERS).join(", ")}`);
}
for (const [name, { fuzz, cases }] of Object.entries(FUZZERS)) {
  if (name !== (wanted ?? name)) continue;
  const report = await fuzz({ seed: Number(seed), cases: Number(count ?? cases) });
  console.log(JSON.stringify({ name, seed, ...report }));
}
