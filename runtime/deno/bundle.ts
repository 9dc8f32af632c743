import { dirname } from "node:path";
import { runCommand } from "../lib/command.ts";

const TIMEOUT_MS = 120_000;

/**
 * Bundles a program of a source checkout into one file, for a process that cannot read the sources. Remove when Deno's
 * API for bundling is stable.
 */
export async function bundle(source: string, to: string): Promise<void> {
  const { code, stderr } = await runCommand({
    program: Deno.execPath(),
    args: ["bundle", "--quiet", "--platform", "deno", "-o", to, source],
    env: Deno.env.toObject(),
    cwd: dirname(source),
    timeoutMs: TIMEOUT_MS,
  });
  if (code !== 0) throw new Error(`Cannot bundle "${source}": ${stderr.trim()}`);
}
