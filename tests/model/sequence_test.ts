import assert from "node:assert/strict";
import { COMMANDS, SETUPS } from "./model.ts";
import { formatSequence, parseSequence, randomSequence, type Sequence, shrink } from "./sequence.ts";

const SEQUENCES = Array.from({ length: 300 }, (_, seed) => randomSequence(seed));

Deno.test("a seed always gives the same sequence, whose text can be parsed", () => {
  for (const [seed, sequence] of SEQUENCES.entries()) {
    assert.deepEqual(parseSequence(formatSequence(randomSequence(seed))), sequence);
  }
});

Deno.test("random sequences have every setup, command and kind of kill", () => {
  const steps = SEQUENCES.flatMap(({ steps }) => steps);
  assert.deepEqual(new Set(SEQUENCES.map(({ setup }) => setup)), new Set(SETUPS));
  assert.deepEqual(new Set(steps.map(({ name }) => name)), new Set(Object.keys(COMMANDS)));
  assert.deepEqual(new Set(steps.map(({ kill }) => kill?.victim)), new Set(["agent", "client", undefined]));
});

Deno.test("a sequence has no command that is excluded", () => {
  for (let seed = 0; seed < 50; seed++) {
    assert.doesNotMatch(formatSequence(randomSequence(seed, { without: /compose|purge/ })), /compose|purge/);
  }
});

Deno.test("a text with an unknown or impossible step is rejected", () => {
  assert.throws(() => parseSequence("up down"), /must begin with mirrored:/);
  assert.throws(() => parseSequence("plain: up dawn"), /"dawn": the commands are/);
  assert.throws(() => parseSequence("mirrored: up restore"), /"restore" is impossible/);
});

Deno.test("shrinking keeps only the steps and kills that a failure needs", async () => {
  const long = parseSequence(
    "mirrored: compose-up from-docker stop/client:2 up backup/agent:4 edit-image down-v/agent:9 up-profile restore",
  );
  const tried: string[] = [];
  const fails = (candidate: Sequence) => {
    const text = formatSequence(candidate);
    tried.push(text);
    parseSequence(text); // throws for an impossible step
    return Promise.resolve(/down-v\/agent:9 .*restore/.test(text));
  };
  assert.match(formatSequence(await shrink(long, fails)), /^mirrored: up backup down-v\/agent:9 restore$/);
  assert.equal(new Set(tried).size, tried.length);
});
