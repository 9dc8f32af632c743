/**
 * Compares the access to the host that a Compose project asks for with what the user has consented to.
 * Changes nothing.
 */

import { dirname } from "node:path";
import { isWithin } from "../../../../agent/spec/mounts.ts";
import type { ResolvedPath } from "../../../../runtime/trees/resolved_paths.ts";
import { isRootOnNode } from "../../../client/on_node.ts";
import type { ComposeApplication, ExternalAccess } from "../../../compose/types.ts";
import type { Io } from "../../../io.ts";
import { printable } from "../../../output/mod.ts";
import type { Paragraph } from "../deployment/question.ts";
import { existing, isDeployedFrom, linkedBeforeDeployment } from "./earlier.ts";
import {
  CHECKED_OUT,
  type HostMount,
  keyOf,
  type ProjectKey,
  readConsent,
  type StoredConsent,
} from "../../../current_project/stored_consent.ts";
import { type ConsentContext, Writers } from "./writers.ts";

/**
 * Something that a deployment accesses outside its project or application, and whether that needs new
 * consent.
 */
export interface PlannedAccess extends ExternalAccess {
  /** Whether the user has not yet consented to this access. */
  isNew: boolean;
}

/** What a command needs the user's consent to. */
export interface Consent {
  readonly project: ProjectKey;
  /** Everything that the project accesses outside its directory or application. */
  readonly reaches: readonly PlannedAccess[];
  /**
   * Why the flag `--yes` is not enough to approve the project's new accesses to outside resources
   * (`reaches`). Absent if `--yes` is enough.
   */
  readonly doubt?: string;
  /**
   * The user's consent to the project's accesses outside its directory, to be stored once the user agrees.
   * Absent if the same consent is already stored.
   */
  readonly granted?: StoredConsent;
}

/** The host paths that services mount in a deployment or job that root runs. */
export interface HostMounts {
  /**
   * The bind mounts in the Compose files that need no separate consent from the user, because their host
   * paths are inside the project directory or were allowed earlier.
   */
  wanted: readonly (HostMount & { service: string; needsGrant: boolean })[];
  /** The bind mounts that the application had when root last deployed it from this project directory. */
  deployed: readonly HostMount[];
}

/**
 * The fields of a Compose project that identify it, or that list the accesses for which the user's consent
 * may be needed.
 */
type Project =
  & ProjectKey
  & Pick<
    ComposeApplication,
    "reaches" | "ownIfNew" | "ownByDirectory" | "sourcePaths" | "mountedPaths"
  >;

/**
 * Returns what a command needs the user's consent to.
 *
 * Without `api`, the cluster cannot be asked, so the application that the Compose files name is assumed to
 * exist already. Set `createsApplication` to false if the command does not create the application.
 */
export async function reviewConsent(
  project: Project,
  { hostMounts, createsApplication = true, ...inquiry }: ConsentContext & {
    hostMounts?: HostMounts;
    createsApplication?: boolean;
  },
): Promise<Consent> {
  const stored = await readConsent(project, inquiry.io);
  const given = new Set(stored.allowed);
  // Decide whether an access still needs the user's consent. A grant, such as for the host network, always
  // does, even if the user has consented before: it is listed only if the application lacks it now, so root
  // may have withdrawn it.
  const isNew = (reach: ExternalAccess) =>
    reach.kind === "grant" || keysOf(reach).some((key) => !given.has(key));
  const ownIfNew = await mayHaveForgedName(project, { ...inquiry, stored })
    ? project.ownByDirectory
    : project.ownIfNew;
  const doubted = given.has(CHECKED_OUT) ? [] : ownIfNew.filter(isNew);
  const asked = [...inquiry.api ? await existing(doubted, inquiry.api) : doubted, ...project.reaches];
  const linked = [...project.sourcePaths, ...project.mountedPaths].filter(({ links }) => links.length > 0);
  const newLinks = linked.filter((each) => isNew(linkAccess(each)));
  const askedDirectories = asked.filter((each) => each.kind === "folder" && isNew(each))
    .map(({ name, targets }) => targets === undefined ? name : `${targets[0]}${name.slice(-":rw".length)}`);
  const newMounts = (hostMounts === undefined ? [] : mountAccesses(hostMounts, stored))
    .filter(({ name }) => !askedDirectories.includes(name));
  const hasNews = asked.some(isNew) || doubted.length + newLinks.length + newMounts.length > 0;
  const writers = await Writers.of(hasNews ? [...project.sourcePaths, ...newLinks] : [], inquiry);
  const forgeable = hasNews ? project.sourcePaths.find((each) => writers.couldWrite(each)) : undefined;
  const leaving = newLinks.filter((each) => writers.hasEscapingLink(each));
  const inherited = await linksOfOldRelease(leaving, { ...inquiry, project, stored });
  const escaping = leaving.filter((each) => !inherited.includes(each));
  const reaches = [
    ...asked,
    ...new Map(escaping.map((each) => [each.path, linkAccess(each)])).values(),
    // Ask about new mounts only if a workload could have changed the project's Compose files, and so added
    // the mounts itself. If services write only their own data, new mounts inside the project need no
    // consent.
    ...newMounts.length > 0 && project.sourcePaths.some((each) => writers.wasMounted(each)) ? newMounts : [],
  ];
  // Store what the user has approved, and also the symbolic links that needed no approval. Such a link then
  // stays allowed, with the same target, if a service later gets write access to its directory.
  const remembered = [
    ...asked.filter(({ kind }) => kind !== "grant"),
    ...linked.map(linkAccess),
    ...createsApplication || forgeable === undefined ? ownIfNew : [],
  ];
  const granted = {
    allowed: [...new Set([...given, ...remembered.flatMap(keysOf)])],
    mounts: hostMounts?.wanted.map(({ path, isReadOnly }) => ({ path, isReadOnly })) ?? stored.mounts,
  };
  return {
    project,
    reaches: reaches.map((reach) => ({ ...reach, isNew: isNew(reach) })),
    doubt: distrustReason(forgeable ?? escaping.at(0), writers),
    granted: JSON.stringify(granted) === JSON.stringify(stored) ? undefined : granted,
  };
}

/**
 * Returns the consent that the user gives implicitly by running `hypercore checkout`: the checked-out Compose
 * files may deploy the application, and use its volumes and networks.
 */
export async function checkoutConsent(project: ProjectKey, io: Io): Promise<Consent> {
  const { allowed, mounts } = await readConsent(project, io);
  const added = [CHECKED_OUT, keyOf({ kind: "application", name: project.application.name })];
  return { project, reaches: [], granted: { allowed: [...new Set([...allowed, ...added])], mounts } };
}

/**
 * Returns the part of the prompt that lists the external accesses. Set `hasPathRows` to omit the mounted
 * paths, if the plan already has a row for each.
 */
export function consentParagraph({ reaches }: Consent, { hasPathRows = false } = {}): Paragraph {
  const isTaken = reaches.some(({ kind }) => kind === "application");
  return {
    text: accessesText(reaches.filter(({ kind }) => !hasPathRows || kind !== "folder")),
    needsConsent: reaches.some(({ isNew }) => isNew),
    grants: reaches.filter(({ isNew }) => isNew).map(grantName),
    alternative: isTaken ? "-p NAME selects the application" : undefined,
  };
}

/**
 * Returns the `--grant` value, in the form `KIND:NAME`, with which the user lets a project access something
 * outside of it.
 */
export function grantName(reach: ExternalAccess): string {
  return `${reach.kind}:${shownName(reach)}`;
}

/**
 * Returns whether a workload could have chosen the application's name by renaming the project directory, from
 * which the name is derived. If the user had to approve the name for this reason at the first deployment,
 * returns true for all later deployments.
 */
async function mayHaveForgedName(
  project: Project,
  { stored, ...inquiry }: ConsentContext & { stored: StoredConsent },
): Promise<boolean> {
  if (project.ownByDirectory.length === 0) return false;
  if (stored.allowed.includes(keyOf({ kind: "application", name: project.application.name }))) return true;
  // Do not ask for consent to the application name that comes from the directory's name if the user has
  // approved anything for this directory before. Stored symbolic links do not count as an approval, because
  // they are stored without a prompt.
  if (stored.mounts.length > 0 || stored.allowed.some((key) => !/^(\[")?link /.test(key))) return false;
  const path = dirname(project.folder);
  const parent = { path, realPath: path, links: [] };
  if (!(await Writers.of([parent], inquiry)).wasMounted(parent)) return false;
  return inquiry.api === undefined || !await isDeployedFrom(project, inquiry.api);
}

/**
 * Returns the paths whose symbolic links already existed at root's latest deployment, if release 0.4.0 made
 * that deployment. Otherwise returns none. This is needed because 0.4.0 did not store which links and mounts
 * root had approved.
 */
async function linksOfOldRelease(
  paths: readonly ResolvedPath[],
  { project, stored, api, ...command }: ConsentContext & { project: Project; stored: StoredConsent },
): Promise<ResolvedPath[]> {
  if (stored.mounts.length > 0 || stored.allowed.includes(CHECKED_OUT)) return [];
  return api !== undefined && isRootOnNode(command)
    ? await linkedBeforeDeployment(paths, { project, api })
    : [];
}

function distrustReason(written: ResolvedPath | undefined, { isUnknown }: Writers): string | undefined {
  if (written === undefined) return undefined;
  return isUnknown
    ? "this machine is a node, and only root or its agent can tell whether a workload could have written the project's files"
    : `a workload could have written ${written.path}`;
}

function linkAccess({ path, realPath }: ResolvedPath): ExternalAccess {
  return { kind: "link", name: path, targets: [realPath], usedBy: [] };
}

/**
 * Returns the mounts that give a service more access than the latest deployment or the stored consent did.
 */
function mountAccesses({ wanted, deployed }: HostMounts, stored: StoredConsent): ExternalAccess[] {
  const earlier = [...deployed, ...stored.mounts];
  const added = wanted.filter(({ path, isReadOnly, needsGrant }) =>
    needsGrant && !earlier.some((each) => isWithin(path, each.path) && (isReadOnly || !each.isReadOnly))
  );
  const byName = Map.groupBy(added, ({ path, isReadOnly }) => `${path}:${isReadOnly ? "ro" : "rw"}`);
  return Array.from(byName, ([name, mounts]) => ({
    kind: "mount",
    name,
    usedBy: [...new Set(mounts.map(({ service }) => `services.${service}`))],
  }));
}

/** Description of each kind of external access. The prompt prints the resource's name after it. */
const ACCESS_DESCRIPTIONS: Readonly<Record<ExternalAccess["kind"], string>> = {
  file: "reads outside the project",
  link: "follows a symbolic link that a workload may have made:",
  variable: "reads your variable",
  build: "builds with",
  application: "replaces the application",
  secret: "reads the cluster's secret",
  volume: "mounts the cluster's volume",
  network: "joins the cluster's network",
  folder: "mounts the node's directory",
  mount: "newly mounts",
  device: "uses the node's device",
  privilege: "weakens its isolation with",
  grant: "is granted",
};

/** What each kind of grant gives. The key is the part of the grant's name before the first colon. Devices and host paths need no explanation. */
const GRANT_EFFECTS: Readonly<Record<string, string>> = {
  "host-network": "on this node: all of the node's network interfaces and local ports",
  "host-pid": "on this node: access to the node's processes",
  "privileged": "on this node: as much control as root has",
  "docker-socket":
    "on every node: read access to the names, labels, addresses, statistics and logs of the containers of all applications",
  "share": "on every node: the node's kernel connects to that server",
};

/**
 * Formats external accesses, one per line. `!` marks the ones that need consent. Names are never shortened.
 */
export function accessesText(reaches: readonly PlannedAccess[]): string {
  return reaches.map((reach) => {
    const { kind, usedBy, isNew } = reach;
    const users = usedBy.length === 0
      ? ""
      : ` (${printable(usedBy.join(", "))}${isNew ? "" : "; allowed before"})`;
    const effect = kind === "grant" ? ` ${GRANT_EFFECTS[reach.name.split(":")[0]] ?? "on this node"}` : "";
    return `${isNew ? "!" : "="} ${ACCESS_DESCRIPTIONS[kind]} ${
      printable(shownName(reach), Infinity)
    }${users}${effect}\n`;
  }).join("");
}

function shownName({ name, targets }: ExternalAccess): string {
  return targets === undefined ? name : `${name} -> ${targets.join(" or ")}`;
}

function keysOf(reach: ExternalAccess): string[] {
  return [keyOf(reach), ...(reach.targets ?? []).map((target) => JSON.stringify([keyOf(reach), target]))];
}
