import assert from "node:assert/strict";
import { tierOf } from "./runner/tiers.ts";
import { readDocument } from "./support/documents.ts";
import { TESTS_BY_ACTOR } from "./trust_actors.ts";

/** Files whose tests start real agents. */
const WITH_AGENTS = /^tests\/e2e\/(\w+\/\w+_e2e_test|trust\/\w+_steps)\.ts$/;

/** Returns the actors of the threat model, which are the headings below "Who can do what". */
function actors(): string[] {
  const [section] = /^## Who can do what$[^]*?(?=^## )/m.exec(readDocument("docs/trust.md"))!;
  return section.match(/(?<=^### ).*/gm)!;
}

Deno.test("each actor of docs/trust.md has a test with real agents", () => {
  assert.deepEqual(Object.keys(TESTS_BY_ACTOR).sort(), actors().sort());
  for (const [actor, files] of Object.entries(TESTS_BY_ACTOR)) {
    assert(Object.values(files).flat().length > 0, `"${actor}" has no test`);
    for (const [file, names] of Object.entries(files)) {
      assert.match(file, WITH_AGENTS);
      assert.notEqual(tierOf(file), "long", `the gate omits ${file}`);
      for (const name of names) {
        const declaration = new RegExp(`(Deno\\.test|step)\\(\\s*(\\w+,\\s*)?"${RegExp.escape(name)}"`);
        assert(declaration.test(readDocument(file)), `${file}: ${name}`);
      }
    }
  }
});
