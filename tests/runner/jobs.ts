import { spawn } from "node:child_process";
import { once } from "node:events";
import { closeSync, openSync } from "node:fs";
import { resolve } from "node:path";
import { pathToFileURL } from "node:url";
import { ignoreMissing } from "../../runtime/lib/files.ts";

/** Time after which a job counts as hanging and is killed, milliseconds. */
const TIMEOUT_MS = 20 * 60_000;
/** Number of lines that are shown of a process which has ended without a list of errors. */
const TAIL_LINES = 60;
/** Most functions of a test run too rarely to repay their optimization, and a test often calls them again minutes later. */
const LITTLE_COMPILATION =
  "--v8-flags=--invocation-count-for-maglev=4000,--invocation-count-for-turbofan=60000,--no-flush-bytecode";
/** Saves more CPU time where one process runs many nodes. Other tests go without it, because some measure their memory. */
export const FEW_COLLECTIONS = [
  LITTLE_COMPILATION,
  "--min-semi-space-size=32,--max-semi-space-size=64,--initial-old-space-size=512",
  "--single-threaded-gc,--no-memory-reducer",
].join();

/** Script that runs a command, and then prints its CPU seconds in user and kernel mode. */
const TIMED = 'TIMEFORMAT="CPU seconds: %0U %0S"; time "$@"';

/** One process: test files that share their loaded modules, or a check that counts as one test. */
export type Job = TestJob | { name: string; command: readonly string[] };

interface TestJob {
  files: readonly string[];
  /**
   * Runs the files in a mount namespace of their own, which needs root. Otherwise a namespace that another job creates would keep
   * copies of their mounts, and the agent would count that job as a writer of their managed directories.
   */
  hasOwnMounts?: boolean;
}

/** Numbers of tests. */
export interface Counts {
  passed: number;
  failed: number;
  skipped: number;
}

/** How a job has ended. */
export interface Outcome extends Counts {
  /** What it has printed about its failures; empty without any. */
  errors: string;
  /** For each failed test, the file that declares it, which may be a helper of the test file. */
  failedIn: string[];
  /** CPU time of the process and its descendants, except daemons and containers, for which it does not wait. */
  cpuSeconds: number;
}

/** Returns a job's name for messages. */
export function nameOf(job: Job): string {
  if ("name" in job) return job.name;
  return job.files.length === 1 ? job.files[0] : `${job.files[0]} and ${job.files.length - 1} more`;
}

/** Runs a job in the current directory, and leaves its whole output in `logDir`. `signal` kills it with its child processes. */
export async function runJob(
  job: Job,
  { logDir, signal }: { logDir: string; signal: AbortSignal },
): Promise<Outcome> {
  const log = await Deno.makeTempFile({
    dir: logDir,
    prefix: `${nameOf(job).replace(/\W+/g, "-")}-`,
    suffix: ".log",
  });
  const command = "command" in job ? job.command : await testCommand(job, `${log}.ts`);
  signal.throwIfAborted();
  // A file, because a pipe would stay open in a daemon that a failed test has left.
  const output = openSync(log, "a");
  // The tests deploy as a person does, also in a pipeline.
  const env = { ...Deno.env.toObject(), NO_COLOR: "1", CI: "" };
  const child = spawn("bash", ["-c", TIMED, "job", ...command], {
    detached: true,
    stdio: ["ignore", output, output],
    env,
  });
  const kill = () => {
    try {
      Deno.kill(-child.pid!, "SIGKILL");
    } catch (error) {
      ignoreMissing(error);
    }
  };
  const timer = setTimeout(() => {
    Deno.writeTextFileSync(log, `\nKilled after ${TIMEOUT_MS / 60_000} minutes.\n`, { append: true });
    kill();
  }, TIMEOUT_MS);
  signal.addEventListener("abort", kill);
  try {
    const [code] = await once(child, "exit");
    return outcomeOf(await Deno.readTextFile(log), { isOk: code === 0, isCheck: "command" in job });
  } finally {
    clearTimeout(timer);
    signal.removeEventListener("abort", kill);
    closeSync(output);
  }
}

/** Deno would load all modules anew for each file, which costs more than most tests. So one module imports them all. */
async function testCommand({ files, hasOwnMounts }: TestJob, module: string): Promise<string[]> {
  await Deno.writeTextFile(
    module,
    files.map((file) => `import "${pathToFileURL(resolve(file))}";\n`).join(""),
  );
  const flags = /^tests\/(sim|fuzz|cluster)\//.test(files[0]) ? FEW_COLLECTIONS : LITTLE_COMPILATION;
  const isolation = hasOwnMounts ? ["unshare", "--mount"] : [];
  return [...isolation, Deno.execPath(), "test", "-A", "--no-check", "--quiet", flags, module];
}

/** Reads the output of `deno test`, or of a check. Tests that end without their summary have failed, whatever the exit code. */
function outcomeOf(output: string, { isOk, isCheck }: { isOk: boolean; isCheck: boolean }): Outcome {
  const summary = output.match(/^(ok|FAILED) \| \d+ passed.*/gm)?.at(-1);
  const count = (word: string) => Number(new RegExp(`(\\d+) ${word}`).exec(summary ?? "")?.[1] ?? 0);
  const [, user = 0, system = 0] = /CPU seconds: (\d+) (\d+)$/m.exec(output) ?? [];
  const counts = {
    passed: count("passed"),
    skipped: count("ignored"),
    cpuSeconds: Number(user) + Number(system),
  };
  if (isOk && (isCheck || summary !== undefined)) {
    return { ...counts, ...summary === undefined && { passed: 1 }, failed: 0, errors: "", failedIn: [] };
  }
  const section = (title: string) => new RegExp(`^ ${title} $[^]*`, "m").exec(output)?.[0];
  return {
    ...counts,
    failed: Math.max(1, count("failed")),
    errors: section("ERRORS") ?? (isCheck ? output : output.split("\n").slice(-TAIL_LINES).join("\n")),
    // An uncaught error ends the process before its other files have run.
    failedIn: output.includes("(uncaught error)")
      ? []
      : Array.from(section("FAILURES")?.matchAll(/ => (?:\.\/)?(\S+):\d+:\d+$/gm) ?? [], ([, file]) => file),
  };
}
