import type { RunCommand } from "../../../runtime/lib/command.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { outboundEnvironment } from "../../../runtime/lib/proxy_settings.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import type { Io } from "../../io.ts";

/** Timeout of an apt or dpkg command, in milliseconds. */
const APT_TIMEOUT_MS = 3_600_000;
/**
 * How long apt waits for the dpkg lock, in seconds. Another apt may hold it, such as the automatic upgrade
 * after a machine's first boot.
 */
const LOCK_TIMEOUT_SECONDS = 600;
const LOCK_OPTION = `--option=DPkg::Lock::Timeout=${LOCK_TIMEOUT_SECONDS}`;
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
  await aptOutput({ run }, ["apt-get", "install", ...flags, path, LOCK_OPTION], { env });
}

async function aptGet(args: readonly string[], options: AptOptions): Promise<void> {
  await options.io.out(commandLine`apt-get ${args}\n`);
  if (options.dryRun) return;
  await aptOutput(options, ["apt-get", ...args, LOCK_OPTION]);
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
  const reason = /^E: (.*)/m.exec(stderr)?.[1] ?? stderr.trim().split("\n").at(-1);
  throw new Error(`"${command.join(" ")}" failed: ${reason || `exit code ${code}`}`);
}
