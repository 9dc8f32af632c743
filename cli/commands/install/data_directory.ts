/** `install --data-dir`: checks the directory, and finds the disk for which the agent must wait. See agent/node/data_disk.ts. */

import { existsSync, readdirSync } from "node:fs";
import { dirname, resolve } from "node:path";
import { ALLOWLIST_FILE } from "../../../agent/node/allowances.ts";
import { BOOT_DATA_DIR, type DataDisk } from "../../../agent/node/data_disk.ts";
import { FORMAT_FILE } from "../../../agent/node/data_format.ts";
import { RELEASE_DIRECTORIES } from "../../../agent/spec/advice.ts";
import { isWithin } from "../../../agent/spec/mounts.ts";
import { managedDirectoriesBlocker } from "../../../agent/storage/managed_directories/whole_node.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { mountsAt } from "../../../runtime/volumes/mount_table.ts";
import { statOf } from "../../compose/local_files.ts";
import { realPath } from "../../compose/external_access.ts";
import { CommandError } from "../../exit.ts";
import { dataDirProblem } from "./layout.ts";
import { type Machine, reader } from "./machine.ts";
import type { Step } from "./plan.ts";

/** Entries that a data directory may already contain before an agent first runs in it. */
const ALLOWED_ENTRIES = ["lost+found", ALLOWLIST_FILE, "covers"];

/**
 * Resolves the data directory that the user gave, and finds the mount point of its disk. `present` is the
 * data directory in the current settings. Throws {@linkcode CommandError} if the directory cannot be used.
 */
export function chooseDataDisk(
  given: string,
  { machine, present }: { machine: Machine; present: string },
): DataDisk {
  const { root } = machine;
  const dataDir = given === present ? given : realPath(root + given).slice(root.length);
  const problem = dataDirProblem(dataDir) ?? unmountedDisk(dataDir, machine) ??
    (dataDir === present ? undefined : changeProblem(root + dataDir, root + present));
  if (problem !== undefined) throw new CommandError(`Cannot use the data directory "${given}": ${problem}`);
  const [{ path }] = mountsAt(realPath(root + dataDir));
  return { dataDir, dataMount: isWithin(root + BOOT_DATA_DIR, path) ? undefined : path.slice(root.length) };
}

/**
 * Returns the steps that prepare a data directory. Throws {@linkcode CommandError} if a new node would
 * inherit the managed directories of a former node.
 */
export async function planDataDirectory(
  { dataDir, dataMount }: DataDisk,
  { root }: Machine,
): Promise<Step[]> {
  const isNew = !existsSync(`${root}${dataDir}/${FORMAT_FILE}`);
  const blocker = isNew ? await managedDirectoriesBlocker(root + BOOT_DATA_DIR) : undefined;
  if (blocker !== undefined) {
    throw new CommandError(`Cannot use the data directory "${dataDir}": ${blocker}`);
  }
  const steps: Step[] = [];
  if (isNew && ((statOf(root + dataDir)?.mode ?? 0) & 0o777) !== 0o700) {
    steps.push({ kind: "directory", path: dataDir });
  }
  if (dataMount !== undefined && !existsSync(`${root}${dataDir}/covers`)) {
    const target = `${BOOT_DATA_DIR}/covers`;
    steps.push({ kind: "directory", path: target }, { kind: "link", path: `${dataDir}/covers`, target });
  }
  return steps;
}

function unmountedDisk(dataDir: string, machine: Machine): string | undefined {
  const listed = (reader(machine)("/etc/fstab") ?? "").matchAll(/^[ \t]*[^#\s]\S*[ \t]+(\/\S+)/gm);
  const missing = Array.from(listed, ([, path]) => resolve(path)).find((path) =>
    isWithin(dataDir, path) && mountsAt(machine.root + path)[0].path !== machine.root + path
  );
  return missing && `its disk is not mounted; run "${commandLine`mount ${missing}`}"`;
}

function changeProblem(path: string, present: string): string | undefined {
  if (existsSync(`${present}/${FORMAT_FILE}`)) {
    return `this node has its keys and volumes in ${present}, and would start without them. Move its data off this node with ` +
      `"hypercore node remove" or "down --to-docker"; then stop its agent, ${RELEASE_DIRECTORIES}, and delete that directory`;
  }
  if (!statOf(dirname(path))?.isDirectory) {
    return `there is no directory ${dirname(path)}; mount its disk, or create it`;
  }
  if (!existsSync(path) || existsSync(`${path}/${FORMAT_FILE}`)) return undefined;
  if (!statOf(path)!.isDirectory) return "it is not a directory; choose a new or empty one";
  if (readdirSync(path).every((name) => ALLOWED_ENTRIES.includes(name))) return undefined;
  return `it contains other files, which the agent might delete; choose a new directory, such as ${path}/hypercore`;
}
