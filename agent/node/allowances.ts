/**
 * Lets root change a node's allowlist, whether or not the agent is running. The `entries` parameters take
 * results of {@linkcode parseAllowance}.
 */

import {
  allowedPath,
  Allowlist,
  ALLOWLIST_FILE,
  entryFor,
  isClusterGrant,
  opensDirectory,
  parseAllowance,
  pathEntry,
  projectOf,
  splitEntry,
  subjectOf,
} from "../../runtime/access/allowlist.ts";
import { DeployedPaths } from "../../runtime/access/deployed_paths.ts";
import { cannot } from "../../runtime/lib/errors.ts";
import { isWithin } from "../../runtime/lib/paths.ts";
import { commandLine } from "../../runtime/lib/wording/command_line.ts";
import { allowedDirectory, follow } from "../../runtime/volumes/node_paths.ts";

export { ALLOWLIST_FILE, isClusterGrant, parseAllowance, projectOf, splitEntry };

/** The allowlist after a change, with notes about the change for the operator. */
export type Allowances = ReturnType<Allowlist["list"]> & { notes: string[] };

/**
 * Adds entries to the allowlist. Throws `precondition` if a path goes through a symbolic link in an allowed
 * directory, or if it would give all workloads access to a project directory.
 */
export async function allow(dataDir: string, entries: readonly string[]): Promise<Allowances> {
  const allowlist = new Allowlist({ dataDir });
  const keysDir = await Deno.realPath(dataDir);
  const added = await Promise.all(entries.map((entry) => resolved(entry, allowlist)));
  for (const directory of allowlist.list().stored.flatMap((entry) => projectOf(entry) ?? [])) {
    const open = added.find((entry) => opensDirectory(entry, directory));
    if (open === undefined) continue;
    const reason =
      `all workloads could access the project ${directory}; allow app:NAME:${open}, or, if that directory is no longer a project, ` +
      `first run "${commandLine`hypercore node disallow project:${directory}`}"`;
    throw cannot(`allow "${open}"`, "precondition", reason);
  }
  for (const { application, what } of added.map(splitEntry)) {
    // From now on the path counts as allowed by hand, so that no deploy withdraws it.
    if (application && allowedPath(what)) await new DeployedPaths(dataDir, application).remove([what]);
  }
  if (added.length > 0) await allowlist.add(added);
  const notes = added.flatMap((entry) => allowedPath(splitEntry(entry).what) ?? []).filter(({ path }) =>
    isWithin(keysDir, path)
  )
    .map(({ path }) => `warning: whoever can mount ${path} can read the cluster's keys in ${dataDir}`);
  return { ...allowlist.list(), notes };
}

/**
 * Returns the stored entries that `entries` refer to. A path without an application name stands for that path
 * of all applications. Throws `not-found` if an entry was not added by {@linkcode allow}.
 */
export async function findStored(dataDir: string, entries: readonly string[]): Promise<string[]> {
  const allowlist = new Allowlist({ dataDir });
  const { stored, flags } = allowlist.list();
  const isIn = (list: string[], entry: string) => list.some((each) => withdraws(entry, each));
  const removed = await Promise.all(
    entries.map((entry) => isIn(stored, entry) ? entry : resolved(entry, allowlist)),
  );
  const other = removed.find((entry) => !isIn(stored, entry));
  if (other !== undefined) {
    const reason = isIn(flags, other)
      ? "it is a setting of the agent (--allow-mount, --allow-device); remove that, and restart the agent"
      : 'it is not in the list that "hypercore node allow" prints';
    throw cannot(`disallow "${other}"`, "not-found", reason);
  }
  return stored.filter((each) => removed.some((entry) => withdraws(entry, each)));
}

/** Removes entries from the allowlist. `gone` is a result of {@linkcode findStored}. */
export async function disallow(dataDir: string, gone: readonly string[]): Promise<Allowances> {
  const allowlist = new Allowlist({ dataDir });
  await allowlist.remove(gone);
  const warnings = gone.map(subjectOf).map(splitEntry).flatMap(({ application, what: path }) => {
    if (!path.startsWith("/")) {
      const isStillAllowed = allowlist.recordedRefusals([path], application).length === 0;
      return isStillAllowed
        ? `warning: ${application ?? "workloads"} can still use ${path}, because another entry allows it`
        : [];
    }
    const own = allowlist.recordedPaths(application).filter(({ isForeign }) => !isForeign);
    const outer = allowedDirectory({ path, access: "ro" }, own);
    return outer === undefined
      ? []
      : `warning: ${application ?? "workloads"} can still mount ${path}, because ${outer} is allowed`;
  });
  return { ...allowlist.list(), notes: warnings };
}

function withdraws(given: string, entry: string): boolean {
  return [entry, splitEntry(entry).what].map(subjectOf).includes(subjectOf(given));
}

/**
 * Resolves the symbolic links in the path of an allowlist entry, because the agent does not follow links in
 * allowed paths.
 */
async function resolved(entry: string, allowlist: Allowlist): Promise<string> {
  const { application, what } = splitEntry(entry);
  const given = allowedPath(what);
  if (given === undefined) return entry;
  const { path } = await follow(given.path, allowlist.recordedPaths());
  return parseAllowance(entryFor(application, pathEntry({ ...given, path })));
}
