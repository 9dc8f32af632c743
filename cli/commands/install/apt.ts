import { sleep } from "../../../runtime/lib/async.ts";
import type { RunCommand } from "../../../runtime/lib/command.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { outboundEnvironment } from "../../../runtime/lib/proxy_settings.ts";
import { retry } from "../../../runtime/lib/retry.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import type { Io } from "../../io.ts";

/** Timeout of an apt or dpkg command, in milliseconds. */
const APT_TIMEOUT_MS = 3_600_000;
/**
 * How long to wait for one of apt's locks, in seconds. Another apt may hold it, such as the automatic upgrade
 * after a machine's first boot.
 */
const LOCK_TIMEOUT_SECONDS = 600;
const LOCK_OPTION = `--option=DPkg::Lock::Timeout=${LOCK_TIMEOUT_SECONDS}`;
/** How often to try again while another apt has locked a directory, in milliseconds. */
const LOCK_RETRY_MS = 1_000;
/** Matches apt's errors if another process has locked a directory. apt exits with 100 for every error. */
const DIRECTORY_LOCKED = /^E: Could not get lock .*^E: Unable to lock directory /ms;
const INSTALL_FLAGS = ["--yes", "--no-install-recommends", "--no-remove"];

/**
 * Options of the functions that change packages. These functions print their command, and with `dryRun` do
 * nothing else.
 */
export interface AptOptions {
  run: RunCommand;
  io: Io;
  dryRun?: boolean;
}

/** The failure of a command of apt or dpkg. */
class AptError extends Error {
  /** apt's first error message. */
  readonly reason: string;
  /** Whether another apt has locked the package lists or the downloaded packages. */
  readonly isLocked: boolean;

  constructor(command: readonly string[], { code, stderr }: { code: number; stderr: string }) {
    const reason = (/^E: (.*)/m.exec(stderr)?.[1] ?? stderr.trim().split("\n").at(-1)) || `exit code ${code}`;
    super(`"${command.join(" ")}" failed: ${reason}`);
    this.reason = reason;
    this.isLocked = DIRECTORY_LOCKED.test(stderr);
  }
}

/**
 * Runs `apt-get update`. A failure is only a warning, because a single broken source makes it fail even if
 * the others are enough.
 */
export async function aptUpdate(options: AptOptions): Promise<void> {
  await aptGet(["update"], options).catch((error) => options.io.err(`warning: ${reasonOf(error)}\n`));
}

/** Installs packages, but never removes others to do so. Throws an Error with apt's message. */
export async function aptInstall(names: readonly string[], options: AptOptions): Promise<void> {
  if (names.length > 0) {
    await aptGet(["install", ...INSTALL_FLAGS, ...names], options);
  }
}

/**
 * Marks as wanted those of the packages that apt has installed only as dependencies, so that `apt-get autoremove`
 * keeps them. Returns whether there were any. Throws an Error with apt's message.
 */
export async function aptKeep(names: readonly string[], options: AptOptions): Promise<boolean> {
  const listed = (await aptOutput(options, ["apt-mark", "showauto", ...names])).split("\n");
  const automatic = [...new Set(names)].filter((name) => listed.includes(name));
  if (automatic.length === 0) return false;
  await options.io.out(commandLine`apt-mark manual ${automatic}\n`);
  if (!options.dryRun) await aptOutput(options, ["apt-mark", "manual", ...automatic]);
  return true;
}

/**
 * Installs a package file silently, even over the same or a newer version. With `simulates`, only checks
 * whether that is possible. `env` holds variables for the package's scripts. Throws an Error with apt's
 * message.
 */
export async function aptInstallFile(
  path: string,
  { run, simulates = false, env }: Pick<AptOptions, "run"> & {
    simulates?: boolean;
    env?: Record<string, string>;
  },
): Promise<void> {
  const flags = [...INSTALL_FLAGS, "--reinstall", "--allow-downgrades", ...simulates ? ["--simulate"] : []];
  await whenUnlocked(() => aptOutput({ run }, ["apt-get", "install", ...flags, path, LOCK_OPTION], { env }));
}

async function aptGet(args: readonly string[], options: AptOptions): Promise<void> {
  await options.io.out(commandLine`apt-get ${args}\n`);
  if (options.dryRun) return;
  await whenUnlocked(() => aptOutput(options, ["apt-get", ...args, LOCK_OPTION]), options.io);
}

/**
 * Repeats a call of `apt-get` while another apt has locked the package lists or the downloaded packages.
 * {@linkcode LOCK_OPTION} makes apt wait only for dpkg's lock.
 */
async function whenUnlocked(call: () => Promise<unknown>, io?: Io): Promise<void> {
  await retry(call, {
    isRetryable: (error) => error instanceof AptError && error.isLocked,
    giveUpAfterMs: LOCK_TIMEOUT_SECONDS * 1000,
    async pause(retries, error) {
      if (retries === 0) await io?.out(`waiting for another apt to finish: ${(error as AptError).reason}\n`);
      await sleep(LOCK_RETRY_MS);
    },
  });
}

/** Runs a command of apt or dpkg, and returns its output. Throws an Error if it fails. */
export async function aptOutput(
  { run }: Pick<AptOptions, "run">,
  command: readonly string[],
  { cwd, env: more }: { cwd?: string; env?: Record<string, string> } = {},
): Promise<string> {
  const [program, ...args] = command;
  // apt needs the user's environment, and reads the proxy variables only in lower case.
  const env = {
    ...Deno.env.toObject(),
    ...outboundEnvironment(),
    LC_ALL: "C",
    DEBIAN_FRONTEND: "noninteractive",
    ...more,
  };
  const { code, stdout, stderr } = await run({ program, args, cwd, env, timeoutMs: APT_TIMEOUT_MS });
  if (code === 0) return stdout;
  throw new AptError(command, { code, stderr });
}
