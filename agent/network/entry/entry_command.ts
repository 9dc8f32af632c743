import { untilAborted } from "../../../runtime/lib/async.ts";
import { runCommand } from "../../../runtime/lib/command.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { outboundEnvironment } from "../../../runtime/lib/proxy_settings.ts";
import { COMMAND_TIMEOUT_MS, MAX_PROBLEM_LENGTH } from "./core/limits.ts";

/** Time after the timeout at which the agent ends `timeout` itself, milliseconds. */
const GRACE_MS = 1_000;
/** Bits of a file's mode that let anyone run it. */
const EXECUTABLE = 0o111;

/**
 * Runs the program of `--entry-command`. Returns why it has failed, as a clause about "it"; undefined if it has succeeded. Never throws.
 *
 * `timeout` of coreutils ends the program with its children, also if the agent is frozen or has ended. The next holder relies on that.
 */
export async function runEntryCommand(
  program: string,
  { args, signal, timeoutMs = COMMAND_TIMEOUT_MS }: {
    args: readonly string[];
    signal?: AbortSignal;
    timeoutMs?: number;
  },
): Promise<string | undefined> {
  const file = await Deno.stat(program).catch(() => undefined);
  if (file === undefined) return "there is no such file";
  if (!file.isFile || (file.mode! & EXECUTABLE) === 0) return "it is not executable";
  const startedMs = performance.now();
  try {
    const { code, stdout, stderr } = await untilAborted(
      runCommand({
        program: "timeout",
        args: ["--signal=KILL", String(timeoutMs / 1_000), program, ...args],
        env: outboundEnvironment(),
        timeoutMs: timeoutMs + GRACE_MS,
      }),
      signal,
    );
    if (code === 0) return undefined;
    if (performance.now() - startedMs >= timeoutMs) {
      return `its call "${args[0]}" has not ended within ${timeoutMs / 1_000} s`;
    }
    const failure = `its call "${args[0]}" ended with exit code ${code}`;
    // Programs repeat the URL of a proxy that they cannot reach.
    const output = `${stderr} ${stdout}`.replace(/:\/\/[^/@\s]*@/g, "://").replace(/\s+/g, " ").trim();
    return output === "" ? failure : `${failure}: ${output.slice(failure.length + 2 - MAX_PROBLEM_LENGTH)}`;
  } catch (error) {
    return reasonOf(error);
  }
}
