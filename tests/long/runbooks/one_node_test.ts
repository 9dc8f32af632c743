/** `make test-long NAME=runbooks/one_node`: each runbook with real Docker Compose, and with Hypercore. RUNBOOKS is a pattern that selects some. */

import { COMMAND_RUNBOOKS } from "../../e2e/runbooks/commands.ts";
import { FILE_RUNBOOKS } from "../../e2e/runbooks/files.ts";
import { MANUAL_RUNBOOKS } from "../../e2e/runbooks/manuals.ts";
import { follow, loadBox } from "../../e2e/runbooks/runbook.ts";
import { LiveAgent } from "../../e2e/support/live_agent.ts";
import { TestDocker } from "../../support/docker.ts";

const RUNBOOKS = [...FILE_RUNBOOKS, ...COMMAND_RUNBOOKS, ...MANUAL_RUNBOOKS];

Deno.test("runbooks end as with Docker Compose", async (t) => {
  await using agent = await LiveAgent.start();
  await using docker = await TestDocker.start(agent.host);
  await loadBox({ agent, docker });
  for (const runbook of RUNBOOKS.filter(({ name }) => name.match(Deno.env.get("RUNBOOKS") ?? ""))) {
    const dir = `${agent.dir}/${runbook.name}`;
    await t.step(runbook.name, async () => {
      await follow(runbook, { agent, docker, tool: "docker", dir: `${dir}-docker` });
      await follow(runbook, { agent, docker, tool: "hypercore", dir });
    });
    if (!FILE_RUNBOOKS.includes(runbook)) continue;
    await t.step(`${runbook.name}, after moving in`, async () => {
      const setup = `${runbook.setup}\ndocker compose up -d >&2\nquiet up --from-docker`;
      await follow({ ...runbook, setup }, { agent, docker, tool: "hypercore", dir: `${dir}-moved` });
    });
  }
});
