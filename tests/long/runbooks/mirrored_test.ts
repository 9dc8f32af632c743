/** `make test-long NAME=runbooks/mirrored`: the runbooks for files in covered folders. RUNBOOKS is a pattern that selects some. */

import assert from "node:assert/strict";
import { FILE_RUNBOOKS } from "../../e2e/runbooks/files.ts";
import { follow, loadBox, type RunbookProject, runScript } from "../../e2e/runbooks/runbook.ts";
import { SiteMachines } from "../../e2e/site/machines.ts";
import { listOn } from "../../e2e/support/live_cluster.ts";
import { DEADLINE_MS, until } from "../../support/until.ts";

const RUNBOOKS = FILE_RUNBOOKS.filter(({ name }) => name.match(Deno.env.get("RUNBOOKS") ?? ""));

Deno.test("runbooks end as with Docker Compose in mirrored projects", async (t) => {
  await using site = await SiteMachines.start();
  await site.docker.host.run("mkdir", "/srv/site");
  await site.formCluster();
  await loadBox({ agent: site.agents[0], docker: site.docker });
  const projectAt = (name: string): RunbookProject => ({
    agent: site.agents[0],
    docker: site.docker,
    tool: "hypercore",
    dir: `/srv/${name}`,
    upFlags: "--copies 2",
  });
  const untilAllRun = (isRightNode: (name: string) => boolean) =>
    until("all services run on the expected nodes", async () => {
      const workloads = await listOn(site.nodes[1].agent);
      const running = workloads.filter(({ node, status }) => isRightNode(node) && status === "running");
      return running.length === RUNBOOKS.length;
    }, 3 * DEADLINE_MS);

  await site.step(t, "projects fail over and return", async () => {
    for (const { name, setup } of RUNBOOKS) {
      const { code, err } = await runScript(`${setup}\nsync -f .\ncompose up -d`, projectAt(name));
      assert.equal(code, 0, err);
    }
    site.agents[0].wrapper = [...site.agents[0].wrapper, "HYPERCORE_FAILBACK_AFTER=2s"];
    await site.withoutPower(0, () => untilAllRun((name) => name !== "n1"), RUNBOOKS.length);
    await site.docker.bootOn(site.agents[0].host);
    for (const { name } of RUNBOOKS) {
      const isLive = async () => (await runScript("cat compose.yaml", projectAt(name))).code === 0;
      await until(`${name} is back`, isLive, 3 * DEADLINE_MS);
    }
    await untilAllRun((name) => name === "n1");
  });
  for (const runbook of RUNBOOKS) {
    const { name } = runbook;
    await t.step(
      `${name}, after a failover and return`,
      () => follow({ ...runbook, setup: "" }, projectAt(name)),
    );
  }
  for (const runbook of RUNBOOKS) {
    const { name } = runbook;
    const setup = `${runbook.setup}\ndocker compose up -d >&2\nquiet up --from-docker`;
    await t.step(`${name}, after moving in`, () => follow({ ...runbook, setup }, projectAt(`${name}-moved`)));
  }
});
