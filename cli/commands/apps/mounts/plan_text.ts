/** Formats the table in a deployment plan that shows how each mounted path is provided. */

import { relative } from "node:path";
import { commonDirectory } from "../../../../agent/spec/directories.ts";
import { isWithin, requestedVolumes } from "../../../../agent/spec/mounts.ts";
import { groupWith } from "../../../../agent/spec/service_groups.ts";
import { formatBytes, printable } from "../../../output/mod.ts";
import type { PlannedAccess } from "../consent/review.ts";
import type { Mounting } from "../deployment/deployment.ts";
import { copiesOf, isProtected, protectionOf } from "../deployment/protection.ts";
import type { Paragraph } from "../deployment/question.ts";
import type { PathRow } from "./decide.ts";
import type { MountPlan } from "./mod.ts";
import { nodePathOf } from "./path_access.ts";
import { bindsIn } from "./bind_mounts.ts";
import { sizeOf } from "./sizes.ts";

/** A row of the plan, and an entry of `paths` in the result of `deploy --json`. */
export interface ShownPath extends Pick<PathRow, "kind" | "path" | "isReadOnly" | "hasCopy" | "obstacle"> {
  /** The path that `path` resolves to through symbolic links. Absent if no link redirects it. */
  readonly realPath?: string;
  readonly services: readonly string[];
  /** Total size of the files, in bytes. Absent if they are not on this machine. */
  readonly sizeBytes?: number;
  /** Whether `sizeBytes` is only a lower bound, because not all files were measured. */
  readonly isLarger?: boolean;
  readonly isMissing: boolean;
  /** Whether the path refers to whichever node runs the service, rather than to this machine. */
  readonly isOfEachNode: boolean;
  readonly copies: number;
  readonly isBackedUp: boolean;
  readonly needsConsent: boolean;
}

/**
 * Returns the rows of the plan's path table, with measured sizes. Returns no rows if there is nothing new to
 * report, unless a flag asks for them.
 */
export function shownPaths(
  plan: MountPlan,
  { reaches, ...mounting }: Mounting & { reaches: readonly PlannedAccess[] },
): ShownPath[] {
  const { project: { application }, known } = mounting;
  const accessesOf = ({ path }: PathRow) => reaches.filter((each) => nodePathOf(each) === path);
  const isAllowedNow = (row: PathRow) =>
    bindsIn(row, application).some(({ mount }) =>
      plan.allowances.some(({ source }) => source === mount.source)
    );
  const isFirst = !known.isDeployed || plan.newDirectories.length > 0;
  // If the user has asked for mirrors or backups, the user must confirm each writable path that cannot have
  // them.
  const isLeftOut = (row: PathRow) =>
    row.obstacle !== undefined && !row.isReadOnly && (isAllowedNow(row) || isFirst);
  const needsConsent = (row: PathRow) =>
    accessesOf(row).some(({ isNew }) => isNew || isAllowedNow(row)) ||
    isLeftOut(row);
  const isNew = isFirst || plan.allowances.length > 0 || plan.rows.some(needsConsent);
  if (!isNew && !asksForPaths(mounting)) return [];
  // Show one row per path, even if some services get copies of it.
  const rows = Array.from(Map.groupBy(plan.rows, ({ path }) => path).values(), (all) => ({
    ...all.find(({ kind }) => kind !== "sent") ?? all[0],
    mounts: all.flatMap(({ mounts }) => mounts),
  }));
  return rows.map((row) => {
    const { kind, path, facts, hasCopy, obstacle } = row;
    // For a path that was not inspected locally, show it as read-only if all its own mounts are.
    // `row.isReadOnly` would be false if any service writes below the path, so that a mount such as `/:ro`
    // would look writable.
    const isReadOnly = facts === undefined ? row.mounts.every((each) => each.isReadOnly) : row.isReadOnly;
    const size = facts?.type === "file" || facts?.type === "folder" ? sizeOf(facts.realPath) : undefined;
    const realPath = facts?.realPath ?? accessesOf(row)[0]?.targets?.[0];
    return {
      kind,
      path,
      realPath: realPath === path ? undefined : realPath,
      services: [...new Set(row.mounts.map(({ service }) => service))],
      sizeBytes: size?.bytes,
      isLarger: size?.isPartial,
      isMissing: facts?.type === "absent",
      isOfEachNode: kind === "real" && facts === undefined,
      isReadOnly,
      hasCopy,
      obstacle,
      ...protectionOfRow(row, { plan, mounting }),
      needsConsent: needsConsent(row),
    };
  });
}

/** Formats a table with one row per path. Paths are never truncated, because the user consents to them. */
export function pathsParagraph(paths: readonly ShownPath[], { folder }: { folder: string }): Paragraph {
  const short = (path: string) =>
    path === folder ? "." : isWithin(path, folder) ? `./${relative(folder, path)}` : path;
  const rows = paths.map((each) => [
    `${each.needsConsent ? "!" : " "} ${short(each.path)}${
      each.realPath ? ` -> ${short(each.realPath)}` : ""
    }`,
    each.services.join(","),
    each.isReadOnly ? "ro" : "rw",
    sizeText(each),
    predictedOutcomeOf(each),
  ]);
  const widthOf = (column: number) => Math.max(...rows.map((row) => row[column].length));
  const lines = rows.map((row) =>
    row.map((cell, column) => cell.padEnd(widthOf(column))).join("  ").trimEnd()
  );
  return {
    text: lines.map((line) => `${printable(line, Infinity)}\n`).join(""),
    needsConsent: paths.some(({ needsConsent }) => needsConsent),
    general: paths.some(({ needsConsent, obstacle }) => needsConsent && obstacle === undefined)
      ? ["The services get access to the paths marked with !."]
      : [],
  };
}

/**
 * Returns a notice for root if the project has mirrors or backups, but the project directory is not included
 * in them. That happens if the project has only named volumes.
 */
export async function unmanagedDirectoryParagraph(
  { newDirectories }: MountPlan,
  mounting: Mounting,
): Promise<Paragraph | undefined> {
  const { project: { folder, application }, known, isInPlace } = mounting;
  if (!isInPlace || (known.isDeployed && !asksForPaths(mounting))) return undefined;
  const managed = [
    ...known.folders?.volumes ?? [],
    ...known.shared.filter(({ node }) => node === known.node),
  ];
  if (commonDirectory([folder], [...newDirectories, ...managed.map(({ path }) => path)])) return undefined;
  const wanted = await protectionOf(application, mounting);
  if (!application.services.some((service) => isProtected(service, wanted))) return undefined;
  const line =
    `= ${folder} is not a managed directory: files that you save there are not mirrored or backed up`;
  return { text: `${printable(line, Infinity)}\n`, needsConsent: false };
}

function asksForPaths({ options }: Mounting): boolean {
  return Boolean(options.verbose ?? options.dryRun ?? options.copies ?? options.backup);
}

function protectionOfRow(
  { kind, mounts }: PathRow,
  { plan: { wanted }, mounting }: { plan: MountPlan; mounting: Mounting },
): Pick<ShownPath, "copies" | "isBackedUp"> {
  if (kind === "real" || kind === "sent") return { copies: 1, isBackedUp: false };
  const { services } = mounting.project.application;
  const users = services.filter(({ name }) => mounts.some(({ service }) => service === name));
  const volumes = users.flatMap(({ template }) => requestedVolumes(template));
  const { members } = groupWith(volumes, services, ({ template }) => requestedVolumes(template));
  return {
    copies: Math.max(1, ...members.map((each) => copiesOf(each, wanted))),
    isBackedUp: wanted.hasBackup || members.some(({ template }) => template.backup !== undefined),
  };
}

function sizeText({ isMissing, sizeBytes, isLarger }: ShownPath): string {
  if (sizeBytes === undefined) return isMissing ? "new" : "-";
  return `${isLarger ? "over " : ""}${formatBytes(sizeBytes)}`;
}

function predictedOutcomeOf(
  { kind, isOfEachNode, hasCopy, obstacle, copies, isBackedUp }: ShownPath,
): string {
  const protection = (copies > 1 ? `mirrored, ${copies} copies` : "not mirrored") +
    (isBackedUp ? ", backed up" : "");
  switch (kind) {
    case "sent":
      return "uploaded with each deploy";
    case "filled":
      return `copied into a volume on the first deploy; ${protection}`;
    case "covered":
      return protection;
    case "real":
      if (isOfEachNode) return "a host path on the node that runs the service";
      if (hasCopy) return "stays on this machine; other nodes get a copy";
      return `stays on this machine${obstacle ? `, without mirror or backup: ${obstacle}` : ""}`;
  }
}
