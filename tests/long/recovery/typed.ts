import assert from "node:assert/strict";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { invocation } from "../../e2e/support/deno_args.ts";
import type { DiskNode } from "../../support/disk_node.ts";
import { DEADLINE_MS } from "../../support/until.ts";

/** Runs root's commands on a machine, and returns their output. Throws it at the first one that fails. */
export async function typed({ agent }: DiskNode, script: string): Promise<string> {
  const program = commandLine`${invocation([]).flat()}`;
  const { code, stdout, stderr } = await agent.host.runCommand({
    program: "bash",
    args: ["-ec", `hypercore() { (cd . && ${program} "$@"); }\n${script}`],
    env: agent.cliEnv(),
    timeoutMs: 3 * DEADLINE_MS,
  });
  console.log(`${agent.name}# ${script}\n${stderr}${stdout}`);
  assert.equal(code, 0, stdout + stderr);
  return stdout;
}
