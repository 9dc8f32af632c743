/**
 * Makes `restart`, when run by root, resolve the symbolic links in bind mount sources again, as Docker does
 * at each start. This is needed because agents never follow links, so a deployment gives them resolved paths.
 * The original paths come from the node's `DeclaredPaths`, not from a Compose file. See docs/trust.md.
 */

import { lstatSync } from "node:fs";
import { relative } from "node:path";
import { Code, ConnectError } from "@connectrpc/connect";
import { create } from "@bufbuild/protobuf";
import { type DeclaredPath, RootAccess, subjectOf } from "../../../../agent/node/root_access.ts";
import { overlaps } from "../../../../agent/spec/directories.ts";
import { hostPathOf } from "../../../../agent/spec/home/project_home.ts";
import { isWithin } from "../../../../agent/spec/mounts.ts";
import type { Mount } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import {
  type AppFolders,
  AppService,
  type FolderVolume,
  SourceChangeSchema,
} from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { InspectResponse } from "../../../../proto/gen/hypercore/v1/workload_pb.ts";
import type { Api } from "../../../client/mod.ts";
import { Contents } from "../../../compose/contents.ts";
import { enteredDirectory, managedDirectories } from "../../../compose/managed_directories.ts";
import { fileProblem } from "../../../compose/local_files.ts";
import { type ResolvedPath, resolvePath } from "../../../../runtime/trees/resolved_paths.ts";
import type { ExternalAccess } from "../../../compose/types.ts";
import { CommandError } from "../../../exit.ts";
import type { Io } from "../../../io.ts";
import type { ClientOptions, ConsentOptions } from "../../../options/mod.ts";
import { printable } from "../../../output/mod.ts";
import { grantConsent } from "../consent/mod.ts";
import { consentParagraph, reviewConsent } from "../consent/review.ts";
import { allowedLinks } from "../../../current_project/stored_consent.ts";
import { Writers } from "../consent/writers.ts";
import { smallContent } from "../../../../agent/apps/stored_copies/path_contents.ts";
import { inspectReplicas, requireMounted, staleMountsOf } from "../mounts/replaced.ts";
import type { Selection } from "./targets.ts";

/** A `restart` command that root runs on a node. */
interface Restart extends Selection {
  options: ClientOptions & ConsentOptions;
  action: string;
  api: Api;
  io: Io;
}

interface Context extends Restart {
  root: RootAccess;
  folders: AppFolders;
  /** Name of this node. `nodeId` is its id. */
  node: string;
  nodeId: string;
}

/**
 * A mount whose declared path now resolves to a different target than the one that the service has mounted.
 */
interface Relink {
  declared: DeclaredPath;
  resolved: ResolvedPath;
  mount: Mount;
  /** Whether the service gets a copy of the mounted files when it runs on another node. */
  hasCopy: boolean;
}

/**
 * Resolves the symbolic links in the services' bind-mount paths again, and mounts the new targets from the
 * next start on.
 *
 * Throws {@linkcode CommandError} or `UsageError`, and changes nothing, if a service could not start with a
 * new target, if a file system that it uses has been unmounted, or if the user does not approve a new target.
 */
export async function relinkMounts(restart: Restart): Promise<void> {
  const { application, options, action, api } = restart;
  const { folders, node, nodeId } = await api.client(AppService).getFolders({ application }).catch(
    api.failure(action),
  );
  const context = {
    ...restart,
    folders: folders!,
    node,
    nodeId,
    root: new RootAccess(options.dataDir, application),
  };
  const stored = context.root.declaredPaths.list();
  const services = [...folders!.rootMounts, ...stored].map(({ service }) => service)
    .filter((name) => restart.services.length === 0 || restart.services.includes(name));
  const replicas = await inspectReplicas(application, { ...restart, services });
  requireMounted(replicas.flatMap(staleMountsOf), restart);
  const relinks: Relink[] = [];
  for (const own of Map.groupBy(replicas, serviceOf).values()) {
    relinks.push(...await relinksOf(own, { ...context, stored }));
  }
  if (relinks.length === 0) return;
  for (const relink of relinks) requireUsable(relink, context);
  await requireConsent(relinks, context);
  await apply(relinks, context);
}

function serviceOf({ workload }: InspectResponse): string {
  return workload!.sourceRequest!.replica?.service ?? "";
}

/**
 * Returns those mounts of a service whose path in the Compose file now resolves to a different host path than
 * the replicas have mounted, for example through a changed symbolic link. Prints a warning for changes that
 * only a deployment can apply.
 */
async function relinksOf(
  replicas: readonly InspectResponse[],
  context: Context & { stored: readonly DeclaredPath[] },
): Promise<Relink[]> {
  const { folders, nodeId, stored, io } = context;
  const service = serviceOf(replicas[0]);
  const isHere = replicas.every(({ node }) => node?.id === nodeId);
  const relinks = new Map<string, Relink>();
  const outdated = new Set<DeclaredPath>();
  for (const { workload } of replicas) {
    const { mounts, files } = workload!.sourceRequest!;
    for (const mount of mounts) {
      const declared = declaredPathOf({ service, mount }, context);
      // Skip a path inside a managed directory while the services run on another node. The directory's files
      // are then on that node, so the path cannot be resolved here.
      if (declared === undefined || (!isHere && enteredDirectory(declared.path, managedDirectories()))) {
        continue;
      }
      const resolved = resolve(declared, context);
      if (resolved.realPath === hostPathOf(mount, folders)) continue;
      const hasCopy = files.some(({ target }) => target === mount.target);
      if (isHere) relinks.set(`${mount.target}:${declared.realPath}`, { declared, resolved, mount, hasCopy });
      else outdated.add(declared);
    }
    for (const { target } of files.filter((file) => mounts.every((mount) => mount.target !== file.target))) {
      const sent = stored.findLast((each) => each.service === service && each.target === target);
      if (sent !== undefined && leadsElsewhere(sent)) outdated.add(sent);
    }
  }
  for (const { path } of outdated) {
    const text =
      `warning: ${service} keeps its old copy of ${path}; "hypercore up" uploads the current files`;
    await io.err(`${printable(text, Infinity)}\n`);
  }
  return [...relinks.values()];
}

/**
 * Returns the path that the Compose file declared for a mount. Returns undefined unless root deployed the
 * mount on this node, and this node still holds its files.
 */
function declaredPathOf(
  { service, mount }: { service: string; mount: Mount },
  { application, folders, node, stored, io }: Context & { stored: readonly DeclaredPath[] },
): DeclaredPath | undefined {
  const { target } = mount;
  const realPath = hostPathOf(mount, folders);
  const home = managedDirectoryOf(mount, folders)?.node ?? mount.home;
  if (home !== "" && home !== node) return undefined;
  // Whether root deployed this mount. Only root can choose the mounts of an application that has ever had
  // bind mounts. A client with an API token cannot.
  const isRoots = folders.hadRealPaths &&
    folders.rootMounts.some((each) => each.service === service && each.mount!.target === target);
  if (!isRoots) return undefined;
  const own = stored.filter((each) => each.service === service && each.target === target);
  const known = own.find((each) => each.realPath === realPath);
  if (known !== undefined || mount.home === "") return known;
  // Release 0.4.0 did not store a mount's path as written in the Compose file, before symbolic links are
  // resolved. Recover that path from the user's stored consent, which lists the paths outside the project.
  const allowed = allowedLinks(application, io).filter((each) => each.realPath === realPath);
  const isClear = new Set(allowed.map(({ path }) => path)).size === 1;
  return isClear ? { ...allowed[0], service, target, ownsFolder: false } : undefined;
}

function managedDirectoryOf({ type, source }: Mount, { volumes }: AppFolders): FolderVolume | undefined {
  return volumes.find(({ volume }) => type === "volume" && volume === source);
}

function resolve({ service, path }: DeclaredPath, { action }: Context): ResolvedPath {
  try {
    return resolvePath(path);
  } catch (cause) {
    const reason = `service "${service}" mounts ${path}: ${fileProblem(cause)}`;
    throw new CommandError(printable(`${action}: ${reason}`, Infinity), undefined, { cause });
  }
}

/**
 * Whether a mount path from the Compose file now resolves to a different target than at the deployment. An
 * error counts as no change: a service that got a copy of the files does not need the path, so its restart
 * must not fail.
 */
function leadsElsewhere({ path, realPath }: DeclaredPath): boolean {
  try {
    return resolvePath(path).realPath !== realPath;
  } catch {
    return false;
  }
}

/**
 * Throws {@linkcode CommandError} if the path to which a bind mount's source now resolves is missing, or
 * needs a different kind of mount.
 */
function requireUsable({ declared, resolved: { realPath } }: Relink, { action }: Context): void {
  const refuse = (reason: string) => {
    const mount = `service "${declared.service}" mounts ${declared.path}, which now leads to ${realPath}`;
    return new CommandError(printable(`${action}: ${mount}. ${reason}`, Infinity));
  };
  const paths = [declared.realPath, realPath];
  const crossed = managedDirectories().find(({ path }) =>
    paths.some((each) => overlaps(each, path)) && !paths.every((each) => isWithin(each, path))
  );
  if (crossed) {
    throw refuse(
      `The new target changes how the service uses the managed directory ${crossed.path}; run "hypercore up"`,
    );
  }
  if (lstatSync(realPath, { throwIfNoEntry: false }) === undefined) {
    throw refuse("The new target does not exist; repair the link");
  }
}

/**
 * Asks the user to approve the host paths to which symbolic links in bind mounts now lead, as `up` would.
 * Does not ask about a path if only root could have changed the links to it.
 */
async function requireConsent(relinks: readonly Relink[], context: Context): Promise<void> {
  const { application, folders, root } = context;
  const writers = await Writers.of(relinks.map(({ resolved }) => resolved), context);
  // Always ask for consent to a changed symbolic link inside the project, even if only root can write there.
  // When root runs `git pull`, any author of the repository can have changed the link.
  const doubted = relinks.filter(({ declared, resolved }) =>
    !writers.isControlledOnlyByRoot(resolved) ||
    resolved.links.some((link) => isWithin(link, declared.folder))
  );
  const isInProject = ({ declared, resolved }: Relink) =>
    declared.ownsFolder && isWithin(resolved.realPath, declared.folder);
  const isMountedAlready = ({ resolved, mount }: Relink) =>
    folders.rootMounts.some((each) =>
      isWithin(resolved.realPath, hostPathOf(each.mount!, folders)!) &&
      (mount.readOnly || !each.mount!.readOnly)
    );
  const consents = [];
  let needsAllowance = false;
  for (const [folder, own] of Map.groupBy(doubted, ({ declared }) => declared.folder)) {
    // Find the mounts that a workload could have redirected by changing a symbolic link. It must not be able
    // to gain access outside its writable paths that way, or to a project file that no service mounts, such
    // as .env.
    const forgeable = own.filter((each) =>
      writers.hasEscapingLink(each.resolved) ||
      (isInProject(each) && writers.couldWrite(each.resolved) && !isMountedAlready(each))
    );
    const asked = own.filter((each) => !isInProject(each) || forgeable.includes(each));
    for (const each of asked) needsAllowance ||= await missingEntry(each, root) !== undefined;
    const project = {
      application: { name: application },
      folder,
      reaches: asked.map(accessOf),
      ownIfNew: [],
      ownByDirectory: [],
      sourcePaths: forgeable.map(({ resolved }) => resolved),
      mountedPaths: own.map(({ resolved }) => resolved),
    };
    consents.push(await reviewConsent(project, context));
  }
  // If the node's allowlist does not permit the new targets of the symbolic links, ask the user for consent,
  // even if they have consented before. `hypercore up` does the same.
  const paragraphs = [
    ...consents.map((consent) => consentParagraph(consent)),
    ...needsAllowance
      ? [{ text: "! The services get access to the new targets.\n", needsConsent: true }]
      : [],
  ];
  await grantConsent(consents, { ...context, paragraphs });
}

function accessOf({ declared, resolved: { path, realPath }, mount }: Relink): ExternalAccess {
  return {
    kind: "folder",
    name: `${path}:${mount.readOnly ? "ro" : "rw"}`,
    usedBy: [`services.${declared.service}`],
    targets: [realPath],
  };
}

/**
 * Returns the allowlist entry that the node needs for a mount's new target, as a deployment would choose it.
 * Returns undefined if none is needed.
 */
async function missingEntry(
  { mount, resolved: { realPath } }: Relink,
  root: RootAccess,
): Promise<string | undefined> {
  if (mount.type !== "bind") return undefined;
  const allowsSetuid = mount.home !== "" && !root.isOpenToAll({ path: realPath, access: "rw" });
  const entry = await root.missingEntry({ source: realPath, readOnly: mount.readOnly, allowsSetuid });
  // Reject an allowlist entry for any path other than the resolved one. Such an entry would mean that a
  // symbolic link has appeared since the path was resolved, and leads somewhere that the user has not agreed
  // to.
  return entry !== undefined && subjectOf(entry) === realPath ? entry : undefined;
}

async function apply(relinks: readonly Relink[], context: Context): Promise<void> {
  const { application, folders, root, action, api, io } = context;
  const contents = new Contents(application);
  const changes = [];
  const entries: string[] = [];
  // Sort writable mounts last, so that they override a read-only entry for the same path.
  for (const relink of relinks.toSorted((a, b) => Number(b.mount.readOnly) - Number(a.mount.readOnly))) {
    const { declared: { service }, resolved: { realPath }, mount, hasCopy } = relink;
    const managed = managedDirectoryOf(mount, folders);
    const content = hasCopy ? await smallContent(realPath) : undefined;
    const copy = content && contents.hasSpaceFor(content.data)
      ? contents.add(content.data, { ...content, path: mount.target })
      : undefined;
    const path = managed ? relative(managed.path, realPath) : realPath;
    changes.push(create(SourceChangeSchema, { service, mount, path, copy }));
    const entry = await missingEntry(relink, root);
    if (entry !== undefined) entries.push(entry);
  }
  const bySubject = new Map(entries.map((entry) => [subjectOf(entry), entry]));
  const withdraw = await root.allow([...bySubject.values()]).catch(api.failure(action));
  await root.recordWritable(
    relinks.filter(({ mount }) => !mount.readOnly).map(({ resolved }) => resolved.realPath),
  );
  // For each mount whose symbolic link has changed, record both the old and the new target of the link. The
  // old target is not recorded yet if version 0.4.0 made the deployment.
  await root.declaredPaths.add(
    relinks.flatMap(({ declared, resolved: { realPath } }) => [declared, { ...declared, realPath }]),
  );
  await api.client(AppService).changeSources({ application, changes, contents: contents.all }).catch(
    async (error) => {
      const { code } = ConnectError.from(error);
      // Remove the new paths from the allowlist again only if the agent has clearly rejected the change.
      // After any other failure, replicas may already mount these paths.
      if (code === Code.FailedPrecondition) await withdraw();
      api.failure(action)(error);
    },
  );
  for (const { declared: { service, path }, resolved } of relinks) {
    await io.err(`${printable(`${service}: ${path} now leads to ${resolved.realPath}`, Infinity)}\n`);
  }
}
