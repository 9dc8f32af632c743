/** `install` and `uninstall` for an ordinary user: the executable and its shell completion, without the agent's service. */

import { existsSync } from "node:fs";
import { dirname, resolve } from "node:path";
import { exitCode, UsageError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { versionInfo } from "../../version.ts";
import { isSameFile, ownExecutable, readCandidate } from "./executable.ts";
import { type InstallFlags, type InstallOptions, NO_CHANGE, run, thisMachine } from "./install.ts";
import { completionFiles, executablePath } from "./layout.ts";
import { reader } from "./machine.ts";
import type { Step } from "./plan.ts";

/** Installs the client below the prefix. Throws {@linkcode UsageError} for a flag that sets up a node. */
export async function installClient(options: InstallFlags, io: Io): Promise<number> {
  const { join, dataDir, advertiseAddr, floatingAddress, entryCommand, vm } = options;
  if (join || dataDir || advertiseAddr || floatingAddress?.length || entryCommand || vm) {
    throw new UsageError(
      "Cannot set up a node: without root, only the client is installed; run this as root (sudo)",
    );
  }
  const machine = thisMachine(options);
  const from = resolve(options.binary ?? ownExecutable(io, versionInfo().build));
  await readCandidate(from);
  const to = executablePath(options);
  const read = reader(machine);
  const steps: Step[] = completionFiles(options).filter(({ path, text }) => read(path) !== text)
    .map(({ path, text }) => ({ kind: "write", path, text, isPrivate: false }));
  if (!await isSameFile(from, to)) steps.unshift({ kind: "executable", from, to, isRunning: false });
  await run(steps, { options, io, machine });
  if (steps.length === 0) await io.out(NO_CHANGE);
  if (options.dryRun) return exitCode.ok;
  const directory = resolve(dirname(to));
  const isOnPath = io.env("PATH")?.split(":").some((each) => resolve(each) === directory);
  await io.out("the client is installed, without the agent, which needs root\n");
  if (!isOnPath) await io.out(`${directory} is not in your PATH; add it in your shell's profile\n`);
  await io.out('Next, connect to a cluster with "hypercore context add".\n');
  return exitCode.ok;
}

/** Removes the files of {@linkcode installClient}. Keeps the user's contexts. */
export async function uninstallClient(options: InstallOptions, io: Io): Promise<number> {
  const paths = [...completionFiles(options).map(({ path }) => path), executablePath(options)];
  const steps = paths.filter(existsSync).map((path): Step => ({ kind: "remove", path }));
  await run(steps, { options, io, machine: thisMachine(options) });
  if (steps.length === 0) await io.out(NO_CHANGE);
  else if (!options.dryRun) await io.out("the client is uninstalled; your contexts remain\n");
  return exitCode.ok;
}
