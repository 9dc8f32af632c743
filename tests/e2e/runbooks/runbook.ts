/** Procedures that must end with `hypercore` as they do with `docker compose`. tests/long/runbooks/ runs them with both. */

import assert from "node:assert/strict";
import { dirname } from "node:path";
import type { TestDocker } from "../../support/docker.ts";
import { busyboxImage } from "../../support/images.ts";
import { DEADLINE_MS } from "../../support/until.ts";
import { invocation } from "../support/deno_args.ts";
import type { LiveAgent, Outcome } from "../support/live_agent.ts";

/** A procedure. Its scripts are for Bash, with the functions of prelude.sh. */
export interface Runbook {
  /** Also the beginning of its project's name. */
  name: string;
  /** Writes the project into an empty folder. */
  setup: string;
  steps: string;
  /** What the steps print with Docker, with one space between all words. */
  expected: string;
}

/** A node, and Docker if the node has it too. */
export interface RunbookMachine {
  agent: LiveAgent;
  docker?: TestDocker;
}

/** The folder of a project, and what `compose` means there. */
export interface RunbookProject extends RunbookMachine {
  /** Absolute; created if it is missing. */
  dir: string;
  tool: "docker" | "hypercore";
  /** Further flags for each `hypercore up`. */
  upFlags?: string;
}

/** Loads the image that runbooks call `$box`. It does nothing, and stops at once. */
export async function loadBox({ agent, docker }: RunbookMachine): Promise<void> {
  const image = busyboxImage({ config: { Cmd: ["sleep", "1d"], StopSignal: "SIGKILL", ExposedPorts: {} } });
  await agent.load(image, "test/box:1");
  await docker?.load(image, "test/box:1");
}

/** Runs a script as root in a project's folder. */
export async function runScript(
  script: string,
  { agent, docker, dir, tool, upFlags = "" }: RunbookProject,
): Promise<Outcome> {
  const program = invocation([]).flat().map((word) => `'${word}'`).join(" ");
  const lines = [
    `hypercore() { ${program} "$@"; }`,
    `source '${import.meta.dirname}/prelude.sh'`,
    "unset CI",
    `mkdir -p '${dir}' && cd '${dir}' || exit`,
    script,
  ];
  const { code, stdout, stderr } = await agent.host.runCommand({
    program: "bash",
    args: ["-c", lines.join("\n")],
    env: agent.cliEnv({
      TOOL: tool,
      UP_FLAGS: upFlags,
      ...docker && { ...docker.cliEnv, PATH: `${dirname(docker.program)}:${Deno.env.get("PATH")}` },
    }),
    timeoutMs: 3 * DEADLINE_MS,
  });
  return { code, out: stdout, err: stderr };
}

/** Follows a runbook, removes its services, and asserts its output. */
export async function follow({ setup, steps, expected }: Runbook, project: RunbookProject): Promise<void> {
  const end = "compose --profile '*' down --remove-orphans --volumes -t 0 >&2";
  const { out, err } = await runScript([setup, steps, end].join("\n"), project);
  const printed = out.trim().split(/\s+/).join(" ");
  assert.equal(printed, expected, `${project.tool} prints "${printed}" instead of "${expected}"\n${err}`);
}
