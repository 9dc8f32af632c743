import { runCommand } from "../lib/command.ts";
import type { FindProgram } from "./kernel.ts";
import { vmError } from "./selection.ts";

const PROGRAM_TIMEOUT_MS = 120_000;

/**
 * Returns the paths of the shared libraries that host programs need, including the dynamic loader. Throws
 * `precondition`.
 */
export async function librariesOf(programs: readonly string[], find: FindProgram): Promise<string[]> {
  const linked = await outputOf(find("ldd"), programs);
  return [...new Set([...linked.matchAll(/(\/\S+) \(0x/g)].map(([, path]) => path))];
}

/** Runs a host program that virtual machines need, and returns its output. Throws `precondition`. */
export async function outputOf(program: string, args: readonly string[]): Promise<string> {
  const { code, stdout, stderr } = await runCommand({ program, args, timeoutMs: PROGRAM_TIMEOUT_MS });
  // ldd fails if one of the programs is static, and still lists the libraries of the others.
  if (code === 0 || stdout.includes(" => /")) return stdout;
  throw vmError(
    "precondition",
    `"${program}" fails (${stderr.trim().split("\n")[0]}); check the disk, or reinstall its package`,
  );
}
