import assert from "node:assert/strict";
import { differencesOf, unexplained } from "./comparison.ts";
import { KNOWN_DIFFERENCES } from "./differences.ts";
import type { Observation } from "./project.ts";
import { loadRecording } from "./recording.ts";
import { SCENARIOS } from "./scenarios.ts";
import { ALLOWED_DIFFERENCES } from "./sequences/differences.ts";

Deno.test("a difference from Docker passes only if it is known and was printed", () => {
  const web = { user: "0:0", "memory limit": "none" };
  const notes = KNOWN_DIFFERENCES.map(({ note }) => note).join("\n");
  const judge = (seen: Observation, transcript = notes) =>
    unexplained(differencesOf({ web }, seen), { steps: [{ command: "up -d" }], transcript }).join();
  assert.equal(judge({ web }), "");
  assert.equal(judge({ web: { ...web, user: "1:1" } }), 'web, user: "1:1", in Docker "0:0"');
  assert.match(judge({ web, db: { process: "new" } }), /^db, process: "new", in Docker "absent"$/);
  assert.equal(judge({ web: { ...web, "memory limit": "1" } }), "");
  assert.match(judge({ web: { ...web, "memory limit": "1" } }, ""), /without the note/);
});

Deno.test("docs/reference/compose.md lists the known differences, each with a reason", async () => {
  assert.deepEqual(
    await firstColumn("| note | reason | remedy |"),
    KNOWN_DIFFERENCES.map(({ note }) => note),
  );
});

Deno.test("docs/reference/compose.md lists how commands differ, in at most ten rows", async () => {
  assert.deepEqual(
    await firstColumn("| difference | what to do |"),
    ALLOWED_DIFFERENCES.map(({ text }) => text),
  );
  assert(ALLOWED_DIFFERENCES.length <= 10);
});

Deno.test("a recording counts only for the scenario that Docker ran", async () => {
  for (const scenario of SCENARIOS) {
    assert.equal((await loadRecording(scenario)).length, scenario.steps.length);
    await assert.rejects(loadRecording({ ...scenario, ports: [1] }), /outdated/);
  }
});

/** Returns the first cells of the table with this header, of the rows that have a second one. */
async function firstColumn(header: string): Promise<string[]> {
  const text = await Deno.readTextFile(new URL("../../docs/reference/compose.md", import.meta.url));
  const [table] = text.split(`${header}\n`)[1].split("\n\n");
  return Array.from(table.matchAll(/^\| (.+?) \| [^|]+ \|/gm), ([, cell]) => cell);
}
