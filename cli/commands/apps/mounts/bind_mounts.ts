/**
 * Prepares the bind mounts on the node where root deploys: resolves their paths, adds them to the node's
 * allowlist, and creates missing ones.
 */

import { posix } from "node:path";
import { MAX_CONTENTS } from "../../../../agent/apps/core/limits.ts";
import { subjectOf } from "../../../../agent/node/root_access.ts";
import { isWithin } from "../../../../agent/spec/mounts.ts";
import { type Application, AppService } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { Contents } from "../../../compose/contents.ts";
import { MAX_CONTENTS_BYTES } from "../../../compose/limits.ts";
import { isFileName } from "../../../compose/service/volumes.ts";
import { CommandError } from "../../../exit.ts";
import { formatLines, printable } from "../../../output/mod.ts";
import type { Note } from "../../../output/notes.ts";
import type { Mounting } from "../deployment/deployment.ts";
import { type Bind, bindsOf, isDeployed } from "./binds.ts";
import { smallContent } from "../../../../agent/apps/stored_copies/path_contents.ts";
import { isOneOf } from "../../../../runtime/lib/one_of.ts";
import type { PathRow } from "./decide.ts";
import { mayBeHere } from "./facts.ts";
import { nodePathOf } from "./path_access.ts";
import { rootAccess } from "../deployment/root.ts";

/** An entry that must be added to the node's mount allowlist for the application. */
export interface Allowance {
  readonly entry: string;
  /** The source path of the mount that needs the allowlist entry. */
  readonly source: string;
}

/**
 * Returns the mounted paths that services use directly on this machine, as bind mounts or managed
 * directories, rather than as copies.
 */
export function rowsInPlace(rows: readonly PathRow[], { isInPlace }: Pick<Mounting, "isInPlace">): PathRow[] {
  return rows.filter(({ kind, facts }) =>
    isInPlace && facts !== undefined && isOneOf(kind, ["real", "covered"])
  );
}

/**
 * Returns the missing host paths that the deployed services mount. Throws {@linkcode CommandError} if a path
 * cannot be mounted in place.
 */
export function planMissingPaths(rows: readonly PathRow[], mounting: Mounting): string[] {
  const { project, known, action } = mounting;
  const refuse = (service: string, reason: string) =>
    new CommandError(printable(`${action}: service "${service}" mounts ${reason}`, Infinity));
  const missing = new Set<string>();
  for (const row of rowsInPlace(rows, mounting)) {
    const away = row.mounts.find(({ nodes }) => nodes === "each" || nodes === "other");
    if (away?.isOfProject) {
      throw refuse(
        away.service,
        `${row.path}, which only ${known.node} has, but the service must be able to run on other nodes; ` +
          "use a named volume or an absolute path outside the project, or add :ro to all mounts of that path",
      );
    }
    const shared = known.shared.find(({ node, mounts }) =>
      node !== known.node &&
      mounts.some(({ mount }) => mount!.source === row.facts!.realPath && mount!.home !== known.node)
    );
    if (
      shared !== undefined &&
      !known.homes.some(({ node, paths }) => node === known.node && paths.includes(row.facts!.realPath))
    ) {
      throw refuse(
        row.mounts[0].service,
        `${row.path}, which has the files of ${shared.application} only on ${shared.node}; run this command as root on that node`,
      );
    }
    if (row.facts!.type !== "absent") continue;
    for (const bind of bindsIn(row, project.application).filter((each) => isDeployed(each, mounting))) {
      if (bind.mount.createSource) missing.add(row.facts!.realPath);
      else throw refuse(bind.service.name, `${row.path}, which does not exist on ${known.node}; create it`);
    }
  }
  return [...missing];
}

/** Returns a note for each of the `missing` paths that was probably meant as a file. */
export function missingFileNotes(rows: readonly PathRow[], missing: readonly string[]): Note[] {
  return rows.filter(({ path, facts, mounts }) =>
    missing.includes(facts?.realPath ?? "") && isFileName(path, mounts[0].target)
  )
    .map(({ path, mounts: [{ service }] }) => ({
      kind: "action",
      text: `there is no file "${printable(path)}", so ${service} gets an empty directory, as in Docker`,
    }));
}

/**
 * Sets the services' bind mount sources to paths without symbolic links. Forbids the agent to create these
 * paths, because a missing directory may be on a disk that is not mounted yet.
 *
 * A bind mount pins its service to the home node. There are two exceptions: a path of which other nodes get a
 * copy, and a read-only path outside the project.
 *
 * Returns the rows, with `hasCopy` cleared for each path whose copy is too large to be stored with the
 * deployment.
 */
export async function useBindMounts(rows: readonly PathRow[], mounting: Mounting): Promise<PathRow[]> {
  const { project: { application }, known } = mounting;
  const copied = new Set<PathRow>();
  for (const row of rowsInPlace(rows, mounting)) {
    const hasCopy = row.hasCopy && await addCopy(row, application);
    if (hasCopy) copied.add(row);
    const isPinned = !hasCopy && (!row.isReadOnly || row.mounts.some(({ isOfProject }) => isOfProject));
    for (const { mount } of bindsIn(row, application)) {
      mount.source = row.facts!.realPath;
      mount.createSource = false;
      if (mount.pinned === false) continue; // The Compose file declares in `x-hypercore.shared_folders` that all nodes have this directory, so do not pin the service.
      if (hasCopy || isPinned) Object.assign(mount, { home: known.node, pinned: isPinned });
    }
  }
  return rows.map((row) => ({ ...row, hasCopy: copied.has(row) }));
}

/**
 * Returns the entries that must be added to the node's allowlist of host paths for the services' bind mounts.
 * Returns none if the user is not root.
 */
export async function planAllowances(mounting: Mounting): Promise<Allowance[]> {
  const { project, known } = mounting;
  const root = rootAccess(mounting);
  if (root === undefined) return [];
  const binds = bindsOf(project.application.services)
    .filter((bind) => isDeployed(bind, mounting) && (bind.mount.home !== "" || mayBeHere(bind, known)));
  const found = new Map<string, Allowance>();
  // Sort writable mounts last, so that they override a read-only entry for the same path.
  for (const { mount } of binds.toSorted((a, b) => Number(b.mount.readOnly) - Number(a.mount.readOnly))) {
    // Allow setuid programs only in a path that belongs to this application. If the node lets all workloads
    // write to the directory, keep the node's own setuid setting.
    const allowsSetuid = mount.home !== "" && !root.isOpenToAll({ path: mount.source, access: "rw" });
    const entry = await root.missingEntry({ ...mount, allowsSetuid });
    if (entry === undefined) continue;
    requireReviewed({ entry, source: mount.source }, mounting);
    found.set(subjectOf(entry), { entry, source: mount.source });
  }
  return [...found.values()];
}

/**
 * Throws {@linkcode CommandError} if a symbolic link redirects an allowlist entry to a path outside the
 * project that the consent prompt does not show.
 */
function requireReviewed({ entry, source }: Allowance, { project, action }: Mounting): void {
  const target = subjectOf(entry);
  if (target === posix.resolve("/", source) || (project.ownsFolder && isWithin(target, project.folder))) {
    return;
  }
  if (project.reaches.some((each) => nodePathOf(each) === source && each.targets?.includes(target))) return;
  throw new CommandError(printable(
    `${action}: a symbolic link redirects the mount of ${source} to ${target}; if you want that, mount that path itself`,
    Infinity,
  ));
}

/**
 * Adds host paths to the node's mount allowlist for an application. Also reserves them, so that no client
 * with an API token can mount them before this deployment does. Returns a function that removes them again.
 */
export async function allowPaths(
  allowances: readonly Allowance[],
  mounting: Mounting,
): Promise<() => Promise<void>> {
  if (allowances.length === 0) return () => Promise.resolve();
  const entries = allowances.map(({ entry }) => entry);
  const { project, known: { folders }, api, action } = mounting;
  const isOpenToTokens = !folders?.hadRealPaths && !folders?.hasReservedPaths;
  const reserve = async (isReserved: boolean) => {
    if (!isOpenToTokens) return;
    await api.client(AppService).reservePaths({ application: project.application.name, isReserved }).catch(
      api.failure(action),
    );
  };
  await using undo = new AsyncDisposableStack();
  await reserve(true);
  undo.defer(() =>
    reserve(false).catch((error) => mounting.io.err(formatLines([`warning: ${error.message}`])))
  );
  undo.defer(await rootAccess(mounting)!.allow(entries).catch(api.failure(action)));
  const kept = undo.move();
  return () => kept.disposeAsync();
}

/**
 * Stores the deployed services' mount paths as written in the Compose files, so that `restart` can resolve
 * them again.
 */
export async function recordDeclaredPaths(rows: readonly PathRow[], mounting: Mounting): Promise<void> {
  const { project: { folder, ownsFolder }, services, isInPlace } = mounting;
  const entries = rows.flatMap(({ path, facts, mounts }) =>
    mounts.filter(({ service }) =>
      isInPlace && facts && (services.length === 0 || services.includes(service))
    )
      .map(({ service, target }) => ({
        service,
        target,
        path,
        realPath: facts!.realPath,
        folder,
        ownsFolder,
      }))
  );
  await rootAccess(mounting)?.declaredPaths.add(entries);
}

/** Creates missing paths as directories, as Docker does. Throws {@linkcode CommandError}. */
export async function createPaths(paths: readonly string[], mounting: Mounting): Promise<void> {
  for (const path of paths) {
    await rootAccess(mounting)!.createPath(path).catch((cause) => {
      const reason = `cannot create ${path}: ${cause.message.replace(/ \(os error .*/, "")}`;
      throw new CommandError(printable(`${mounting.action}: ${reason}`, Infinity), undefined, { cause });
    });
  }
}

/**
 * Returns the mounts of one host path that are still bind mounts, because they were not replaced by volumes
 * or copies.
 */
export function bindsIn({ mounts }: PathRow, { services }: Application): Bind[] {
  return bindsOf(services).filter(({ service, mount }) =>
    mounts.some((each) => each.service === service.name && each.target === mount.target)
  );
}

/**
 * Adds a copy of a host path's files to the application. The services that mount the path get this copy when
 * they run on a node other than the home node. Returns false if the copy would exceed the application's size
 * limits.
 */
async function addCopy(row: PathRow, application: Application): Promise<boolean> {
  const content = await smallContent(row.facts!.realPath);
  if (content === undefined) return false;
  const bytes = application.contents.reduce((sum, { data }) => sum + data.length, content.data.length);
  if (bytes > MAX_CONTENTS_BYTES || application.contents.length >= MAX_CONTENTS) return false;
  const contents = new Contents(application.name);
  for (const { service, mount } of bindsIn(row, application)) {
    service.template.files.push(contents.add(content.data, { ...content, path: mount.target }));
  }
  const isNew = (digest: string) => !application.contents.some((each) => each.digest === digest);
  application.contents.push(...contents.all.filter(({ digest }) => isNew(digest)));
  return true;
}
