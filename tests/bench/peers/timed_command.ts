import type { TestHost } from "../../support/host.ts";
import { DEADLINE_MS } from "../../support/until.ts";

/** Prints the duration of a command and its user and system time, in seconds, without the time to enter its namespace. */
const TIMED = /* bash */ `cd "$0" || exit
TIMEFORMAT='%3R %3U %3S'
{ time "$@" >/dev/null 2>&3; } 3>&2 2>&1`;

/** A program with its arguments, environment and working directory. */
export interface Invocation {
  words: string[];
  env: Record<string, string>;
  cwd: string;
}

/** Runs a command on a host. Returns its duration and its CPU time. Throws if it fails. */
export async function timeCommand(
  host: TestHost,
  { words, env, cwd }: Invocation,
): Promise<{ wallMs: number; cpuMs: number }> {
  const args = ["-c", TIMED, cwd, ...words];
  const { code, stdout, stderr } = await host.runCommand({
    program: "bash",
    args,
    env,
    timeoutMs: DEADLINE_MS,
  });
  if (code !== 0) throw new Error(`Cannot run "${words.join(" ")}": ${stderr}`);
  // Bash writes the decimal separator of the locale.
  const [wallMs, userMs, systemMs] = stdout.split(" ").map((seconds) => Number(seconds.replace(/[.,]/, "")));
  return { wallMs, cpuMs: userMs + systemMs };
}
