import assert from "node:assert/strict";
import { LiveAgent } from "../../e2e/support/live_agent.ts";
import { COMMAND_RUNBOOKS } from "../../e2e/runbooks/commands.ts";
import { FILE_RUNBOOKS } from "../../e2e/runbooks/files.ts";
import { follow, loadBox } from "../../e2e/runbooks/runbook.ts";

/** Those that only real containers can show. */
const SELECTED = [
  "generate-then-edit",
  "edit-and-restart",
  "set-data-aside",
  "run-with-folder",
  "folder-of-a-group",
  "group-add",
];

Deno.test("runbooks have the results that they have with Docker", async (t) => {
  await using agent = await LiveAgent.start();
  await loadBox({ agent });
  const runbooks = [...FILE_RUNBOOKS, ...COMMAND_RUNBOOKS].filter(({ name }) => SELECTED.includes(name));
  assert.equal(runbooks.length, SELECTED.length);
  // They run at once, because they mostly wait.
  const failures = runbooks.map((runbook) =>
    follow(runbook, { agent, tool: "hypercore", dir: `${agent.dir}/${runbook.name}` }).catch((error) => error)
  );
  for (const [at, { name }] of runbooks.entries()) {
    await t.step(name, async () => assert.ifError(await failures[at]));
  }
});
