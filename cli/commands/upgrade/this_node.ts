import { existsSync } from "node:fs";
import { dirname, resolve } from "node:path";
import { NodeService } from "../../../proto/gen/hypercore/v1/node_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { makeDirectory, removeAll } from "../../../runtime/lib/files.ts";
import { connectApi } from "../../client/mod.ts";
import { CommandError, exitCode } from "../../exit.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { versionInfo } from "../../version.ts";
import {
  type Candidate,
  checkReadsData,
  isSameFile,
  readContent,
  readVerified,
  stage,
  SUMS_FILE,
  versionOf,
} from "../install/executable.ts";
import { checkAgent, checkRoot, hasPackage, type InstallOptions, thisMachine } from "../install/install.ts";
import { executablePath, PACKAGE_LAYOUT, SERVICE } from "../install/layout.ts";
import {
  dataDirOf,
  execute,
  type Machine,
  previousOf,
  restartOrRestore,
  serviceState,
  writeWhole,
} from "../install/machine.ts";
import { stepText } from "../install/plan.ts";
import { installPackage, repackInstalled, unpackPackage } from "./debian_package.ts";
import { BUSY, type Description, type Preparation, SAVED } from "./node_session.ts";
import { chooseFiles, openRelease } from "./release_files.ts";

type UpgradeOptions = InstallOptions & { binary: string; sha256?: string };

/** How the agent is installed on a machine. */
interface Installation {
  machine: Machine;
  /**
   * Path of the installed executable on the target system. `installed` is the same path, prefixed with the
   * directory that was given with `--root`.
   */
  to: string;
  installed: string;
  isPackage: boolean;
  isRunning: boolean;
}

/** A verified executable or package to upgrade to. `shown` is its path for messages. */
type NewFile = Candidate & { shown: string };

/**
 * A private copy of a new executable or package that has been verified to run on this machine and to support
 * its data format.
 */
interface Staged extends AsyncDisposable {
  path: string;
  version: string;
  /** Whether the staged executable is identical to the installed one. */
  isInstalled: boolean;
}

/**
 * Runs `hypercore upgrade --binary FILE`: replaces the executable or the package and restarts the agent, while containers and the proxy keep
 * running. Rolls back if the new agent does not become ready. The file runs only after its checksum is verified, and not in a dry run.
 */
export async function upgrade(
  options: UpgradeOptions,
  io: Io,
  machine = thisMachine(options),
): Promise<number> {
  checkRoot(machine, options);
  const installation = await findInstallation(options, machine);
  const { installed, isRunning } = installation;
  const file = await readNewFile(options, installation);
  if (options.dryRun) {
    const isInstalled = file.sha256 === (await readContent(installed)).sha256;
    await io.out(
      isInstalled
        ? `hypercore ${await versionOf(installed)} is installed already\n`
        : `${changeText(file.shown, installation)}\nthe SHA-256 of ${file.shown} is ${file.sha256}\n`,
    );
    return exitCode.ok;
  }
  using _lock = await lockUpgrades(machine);
  await using staged = await stageChecked(file, installation);
  if (!staged.isInstalled) {
    const present = await versionOf(installed);
    await replace(staged, installation);
    await io.out(`${changeText(file.shown, installation)}\nupgraded from ${present} to ${staged.version}\n`);
  } else if (isUnfinished(installation)) {
    await finishInterrupted(installation);
    await io.out(`finished the interrupted upgrade to ${staged.version}\n`);
  } else {
    await io.out(`hypercore ${staged.version} is installed already\n`);
    return exitCode.ok;
  }
  if (isRunning) await checkAgent(machine, io);
  return exitCode.ok;
}

/** Runs `hypercore node describe-installation`. Prints a {@linkcode Description}, and fails unless systemd runs the agent. */
export async function describeInstallation(options: InstallOptions & ClientOptions, io: Io): Promise<number> {
  const installation = await findInstallation(options, thisMachine(options));
  const { installed, isPackage, isRunning } = installation;
  if (!isRunning) throw new CommandError(`systemd does not run ${SERVICE} there`);
  const api = connectApi(options, io);
  const { version, commit, platform } = versionInfo();
  const { nodeId, nodeName } = await api.client(NodeService).info({}).catch(
    api.failure("Cannot ask its agent"),
  );
  const description: Description = {
    nodeId,
    nodeName,
    version: `${version} (${commit})`,
    platform,
    isPackage,
    sha256: isUnfinished(installation) ? "" : (await readContent(installed)).sha256,
  };
  await io.out(`${JSON.stringify(description)}\n`);
  return exitCode.ok;
}

/**
 * Runs `hypercore node prepare-upgrade`. Performs all checks of {@linkcode upgrade}, and prints a {@linkcode
 * Preparation}. Saves the installed version, with checksums, beside the new file under the names in
 * {@linkcode SAVED}, so that the node can be rolled back even after the new agent has started.
 */
export async function prepareUpgrade(
  options: UpgradeOptions,
  io: Io,
  machine = thisMachine(options),
): Promise<number> {
  const installation = await findInstallation(options, machine);
  const file = await readNewFile(options, installation);
  const directory = dirname(file.shown);
  using _lock = await lockUpgrades(machine);
  await using staged = await stageChecked(file, installation);
  const { installed, isPackage } = installation;
  const saved = isPackage ? SAVED.package : SAVED.executable;
  const isResumed = staged.isInstalled && isUnfinished(installation);
  try {
    await Deno.copyFile(installed, `${directory}/${SAVED.executable}`);
    if (isResumed) await Deno.copyFile(previousOf(installed), `${directory}/${saved}`);
    else if (isPackage) await repackInstalled(`${directory}/${saved}`);
    const { sha256 } = await readContent(`${directory}/${saved}`);
    await Deno.writeTextFile(`${directory}/${SUMS_FILE}`, `${sha256}  ${saved}\n`);
  } catch (cause) {
    throw new CommandError(`Cannot save the installed version: ${reasonOf(cause)}`, 1, { cause });
  }
  const isDone = staged.isInstalled && !isResumed;
  await io.out(`${JSON.stringify({ version: staged.version, isDone } satisfies Preparation)}\n`);
  return exitCode.ok;
}

async function findInstallation(options: InstallOptions, machine: Machine): Promise<Installation> {
  const isPackage = hasPackage(machine, options);
  const to = executablePath(isPackage ? PACKAGE_LAYOUT : options);
  if (!existsSync(machine.root + to)) {
    throw new CommandError(`Cannot upgrade "${to}": there is no such file; see "hypercore install"`);
  }
  const isRunning = (await serviceState(machine))?.isActive === true;
  return { machine, to, installed: machine.root + to, isPackage, isRunning };
}

async function readNewFile(
  { binary, sha256 }: UpgradeOptions,
  { isPackage }: Installation,
): Promise<NewFile> {
  const release = await openRelease({ binary: resolve(binary), sha256 });
  const [shown] = chooseFiles(release, [{ name: "this node", platform: versionInfo().platform, isPackage }]);
  return { ...await readVerified(shown, sha256), shown };
}

/**
 * Takes a lock that prevents other upgrades of this machine until it is disposed. Throws {@linkcode
 * CommandError} if an upgrade is already running.
 */
async function lockUpgrades(machine: Machine): Promise<Disposable> {
  // Lock the data directory itself instead of creating a lock file, so that a rejected upgrade leaves no file
  // behind.
  const dataDir = await dataDirOf(machine);
  const file = await makeDirectory(dataDir, { mode: 0o700 }).then(() => Deno.open(dataDir)).catch((cause) => {
    throw new CommandError(`Cannot lock "${dataDir}": ${cause.message}`, 1, { cause });
  });
  if (file.tryLockSync(true)) return file;
  file.close();
  throw new CommandError(BUSY);
}

async function stageChecked(file: NewFile, installation: Installation): Promise<Staged> {
  const { machine, installed, isPackage } = installation;
  const { shown } = file;
  await using undo = new AsyncDisposableStack();
  // Stage the file beside the installed one, because /tmp may be mounted with noexec.
  const { path } = undo.use(await stage(file, dirname(installed), isPackage ? "hypercore.deb" : undefined));
  const executable = !isPackage ? path : await unpackPackage(path).catch((cause) => {
    throw new CommandError(`Cannot use "${shown}": ${reasonOf(cause)}`, 1, { cause });
  });
  await checkReadsData(executable, { dataDir: await dataDirOf(machine), shown });
  const [version, isInstalled] = [
    await versionOf(executable, shown),
    await isSameFile(executable, installed),
  ];
  return Object.assign(undo.move(), { path, version, isInstalled });
}

function changeText(from: string, { to, isPackage, isRunning }: Installation): string {
  return isPackage
    ? `install ${from} with apt${isRunning ? ", restart the agent" : ""}`
    : stepText({ kind: "executable", from, to, isRunning });
}

async function replace(
  { path }: Staged,
  { machine, to, installed, isPackage, isRunning }: Installation,
): Promise<void> {
  if (!isPackage) return await execute({ kind: "executable", from: path, to, isRunning }, machine);
  const saved = `${dirname(path)}/${SAVED.package}`;
  // True while the previous package is being reinstalled, and after that has failed. The package file is then
  // kept for the next attempt.
  let isRestoring = false;
  const restore = async () => {
    isRestoring = true;
    await installPackage(saved);
    isRestoring = false;
  };
  try {
    await repackInstalled(saved);
    await writeWhole(previousOf(installed), (copy) => Deno.copyFile(saved, copy), 0o644);
    const { sha256 } = await readContent(installed);
    await installPackage(path).catch(async (error) => {
      // If the failed installation has changed the executable, restore the old package. dpkg rolls back by
      // itself if unpacking fails, but not if the configuration step fails.
      if ((await readContent(installed)).sha256 !== sha256) await restore();
      throw error;
    });
    if (isRunning) await restartOrRestore(machine, restore);
  } catch (cause) {
    if (cause instanceof CommandError) throw cause;
    throw new CommandError(`Cannot upgrade the package: ${reasonOf(cause)}`, 1, { cause });
  } finally {
    if (!isRestoring) await removeAll(previousOf(installed));
  }
}

/** Whether an earlier upgrade was killed before it confirmed that the new agent starts. */
function isUnfinished({ installed }: Installation): boolean {
  return existsSync(previousOf(installed));
}

/**
 * Completes a killed upgrade: restarts the agent and, if that fails, reinstalls the previous version that the
 * upgrade had saved.
 */
async function finishInterrupted(installation: Installation): Promise<void> {
  const { machine, installed, isRunning } = installation;
  const previous = previousOf(installed);
  if (isRunning) {
    await restartOrRestore(machine, async () => {
      await using staged = await stageChecked(
        { ...await readContent(previous), shown: previous },
        installation,
      );
      await replace(staged, { ...installation, isRunning: false });
    });
  }
  await removeAll(previous);
}
