/** `make test-long NAME=runbooks/sequences`: random commands and edits, with real Docker Compose and with Hypercore. SEEDS lists other seeds. */

import assert from "node:assert/strict";
import { sleep } from "../../../runtime/lib/async.ts";
import { ALLOWED_DIFFERENCES, type AllowedDifference } from "../../docker/sequences/differences.ts";
import { ObservedProject } from "../../docker/sequences/observed_project.ts";
import { randomSequence, type Step } from "../../docker/sequences/sequence.ts";
import { loadBox } from "../../e2e/runbooks/runbook.ts";
import { LiveAgent } from "../../e2e/support/live_agent.ts";
import { TestDocker } from "../../support/docker.ts";

const SEEDS = Deno.env.get("SEEDS")?.split(",").map(Number) ?? Array.from({ length: 12 }, (_, at) => at + 1);
/** Time in which the effects must become equal, milliseconds. Docker Compose returns before its services have done anything. */
const PATIENCE_MS = 20_000;
const POLL_MS = 500;
/** Commands that give both projects the same services and data again. */
const RESET = ["--profile mail down --remove-orphans -v", "--profile mail up -d"];

type Projects = Record<"docker" | "hypercore", ObservedProject>;

Deno.test("random commands and edits end as with Docker Compose", async (t) => {
  await using agent = await LiveAgent.start();
  await using engine = await TestDocker.start(agent.host);
  const machine = { agent, docker: engine };
  await loadBox(machine);
  for (const seed of SEEDS) {
    await t.step(`seed ${seed}`, async () => {
      await using docker = new ObservedProject({
        ...machine,
        tool: "docker",
        dir: `${agent.dir}/docker${seed}`,
      });
      await using hypercore = new ObservedProject({
        ...machine,
        tool: "hypercore",
        dir: `${agent.dir}/shop${seed}`,
      });
      for (const step of randomSequence(seed)) {
        const differences = await compare(step, { docker, hypercore });
        if (!differences.some(({ diverges }) => diverges)) continue;
        console.log(`starting anew after "${step.command}"`);
        for (const command of RESET) await compare({ ...step, command }, { docker, hypercore });
      }
    });
  }
});

/** Takes a step with both tools. Returns the allowed differences that it shows, and fails for any other. */
async function compare(step: Step, { docker, hypercore }: Projects): Promise<AllowedDifference[]> {
  await Promise.all([docker.take(step), hypercore.take(step)]);
  const output = { docker: docker.output, hypercore: hypercore.output };
  for (let waitedMs = 0;; waitedMs += POLL_MS) {
    await sleep(POLL_MS);
    const seen = { docker: docker.observe(), hypercore: hypercore.observe() };
    const keys = Object.keys({ ...seen.docker, ...seen.hypercore }).filter((key) =>
      seen.docker[key] !== seen.hypercore[key]
    );
    const reasonFor = (key: string) =>
      ALLOWED_DIFFERENCES.find((each) => each.explains?.(key, { ...step, ...seen, output }));
    const problems = keys.filter((key) => reasonFor(key) === undefined)
      .map((key) => `${key}: ${seen.hypercore[key]}, with Docker ${seen.docker[key]}`);
    if (step.command.endsWith("up -d") && seen.docker["db runs"] !== "1") {
      problems.push("Docker does not run db");
    }
    if (problems.length === 0) return keys.map((key) => reasonFor(key)!);
    assert(waitedMs < PATIENCE_MS, [...problems, hypercore.transcript, "Docker:", docker.output].join("\n"));
  }
}
