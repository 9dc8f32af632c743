/** Shows that the checks of tests/sim/nodes find bugs. Arguments select the mutations that have one of them in their name. @module */
import assert from "node:assert/strict";
import { cpSync } from "node:fs";
import { fileURLToPath } from "node:url";
import type { simulate } from "../../sim/nodes/simulate.ts";
import { type Mutation, MUTATIONS } from "./mutations.ts";

const ROOT = fileURLToPath(new URL("../../../", import.meta.url));
const SOURCES = ["agent", "cli", "docs", "gossip", "proto", "runtime", "tests", "deno.json", "deno.lock"];

Deno.test("each mutation applies to the agent's sources", async (t) => {
  for (const [name, mutation] of Object.entries(MUTATIONS)) await t.step(name, () => void mutate(mutation));
});

Deno.test("each mutation of the agent fails its round of the simulation", async (t) => {
  using stack = new DisposableStack();
  const dir = Deno.makeTempDirSync({ prefix: "hc-mutations-" });
  stack.defer(() => Deno.removeSync(dir, { recursive: true }));
  for (const path of SOURCES) cpSync(ROOT + path, `${dir}/${path}`, { recursive: true });
  const copy: { simulate: typeof simulate } = await import(`file://${dir}/tests/sim/nodes/simulate.ts`);
  const selected = Object.entries(MUTATIONS).filter(([name]) =>
    Deno.args.length === 0 || Deno.args.some((text) => name.includes(text))
  );
  assert(selected.length > 0, "no mutation has such a name");
  for (const [name, mutation] of selected) {
    const { file, round: [seed, fault], message, isRepeated } = mutation;
    await t.step(name, async () => {
      Deno.writeTextFileSync(`${dir}/${file}`, mutate(mutation));
      const { failure, timeline } = await copy.simulate(seed, [fault]);
      assert(failure !== undefined, `the bug goes unnoticed:\n${timeline}`);
      assert.match(failure.split(" FAILED ")[1] ?? "", message, `it fails without ${message}:\n${failure}`);
      if (isRepeated) assert.equal((await copy.simulate(seed, [fault])).timeline, timeline);
    });
    Deno.copyFileSync(ROOT + file, `${dir}/${file}`);
  }
});

/** Returns the text of a mutation's file with the bug. Throws unless each edit has exactly one place. */
function mutate({ file, edits }: Mutation): string {
  return edits.reduce((text, [before, after]) => {
    const parts = text.split(before);
    assert(
      parts.length === 2,
      `Cannot mutate "${file}": it has "${before}" ${parts.length - 1} times; adapt mutations.ts to the code`,
    );
    return parts.join(after);
  }, Deno.readTextFileSync(ROOT + file));
}
