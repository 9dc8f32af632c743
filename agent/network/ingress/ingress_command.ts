import { untilAborted } from "../../../runtime/lib/async.ts";
import { runCommand } from "../../../runtime/lib/command.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { outboundEnvironment } from "../../../runtime/lib/proxy_settings.ts";
import { COMMAND_TIMEOUT_MS, MAX_PROBLEM_LENGTH } from "./core/limits.ts";

/**
 * A supervisor script enforces the timeout of the operator's ingress command. If the script is still running
 * this many milliseconds after that timeout, the agent kills the script.
 */
const GRACE_MS = 1_000;
/** The execute bits of a file mode, for owner, group and others. */
const EXECUTABLE = 0o111;

/**
 * Perl script that supervises a program, with the arguments SECONDS PROGRAM ARGUMENT…. It kills the program's
 * process group when the program exits or times out, and exits as a shell would. The `timeout` command is not
 * enough: it leaves the children of an exited program running, and in uutils 0.12.0 also the children of a
 * killed program.
 * See tools/upstream-bugs/uutils-timeout-kill-spares-children.sh.
 */
const SUPERVISOR = String.raw`$seconds = shift;
setpgrp;
$timer = fork // die "cannot fork: $!\n";
if ($timer == 0) {
  select undef, undef, undef, $seconds;
  exit 124;
}
$program = fork // die "cannot fork: $!\n";
if ($program == 0) {
  setpgrp;
  exec { $ARGV[0] } @ARGV or die "$ARGV[0]: $!\n";
}
$other = wait == $timer ? $program : $timer;
$status = $?;
kill KILL => $other, -$program;
wait;
exit($status & 127 ? 128 + ($status & 127) : $status >> 8);`;

/**
 * Runs the `--entry-command` program. Returns the reason for a failure, such as "it is not executable", or
 * undefined on success. Never throws.
 *
 * No process in the program's group outlives the call or the timeout, even if the agent freezes or exits. The
 * next ingress owner relies on this.
 */
export async function runIngressCommand(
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
        program: "perl",
        args: ["-e", SUPERVISOR, "--", String(timeoutMs / 1_000), program, ...args],
        env: outboundEnvironment(),
        timeoutMs: timeoutMs + GRACE_MS,
      }),
      signal,
    );
    if (code === 0) return undefined;
    if (performance.now() - startedMs >= timeoutMs) {
      return `its call "${args[0]}" has not finished within ${timeoutMs / 1_000} s`;
    }
    const failure = `its call "${args[0]}" exited with code ${code}`;
    // Removes credentials from URLs in the output, because programs print the URL of a proxy that they cannot
    // reach.
    const output = `${stderr} ${stdout}`.replace(/:\/\/[^/@\s]*@/g, "://").replace(/\s+/g, " ").trim();
    return output === "" ? failure : `${failure}: ${output.slice(failure.length + 2 - MAX_PROBLEM_LENGTH)}`;
  } catch (error) {
    return reasonOf(error);
  }
}
