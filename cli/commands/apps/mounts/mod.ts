/**
 * Plans how services get the paths that they mount: as bind mounts, managed directories or copies. facts.ts
 * inspects the paths, and decide.ts classifies them without I/O. bind_mounts.ts,
 * ../data/managed_directories.ts and copies.ts act on the result, and plan_text.ts prints it. See
 * docs/guides/files.md.
 */

import { create } from "@bufbuild/protobuf";
import { withDirectoryVolumes } from "../../../../agent/spec/directory_volumes.ts";
import type { ComposeApplication } from "../../../compose/types.ts";
import type { Mounting } from "../deployment/deployment.ts";
import { type Protection, protectionOf } from "../deployment/protection.ts";
import type { Paragraph } from "../deployment/question.ts";
import { managedDirectoryFacts, type ManagedDirectoryRequest } from "./managed_directory_facts.ts";
import {
  applyManagedDirectoryPlan,
  type ManagedDirectoryPlan,
  planManagedDirectories,
} from "./managed_directory_plan.ts";
import { requireManageable } from "./managed_directory_refusals.ts";
import { decideMounts, type MountFacts, type PathMount, type PathRow } from "./decide.ts";
import { inspectElsewhere, pathFactsOf, pathMountsOf } from "./facts.ts";
import { requireLivePaths } from "./known_directories.ts";
import { accessesWith } from "./path_access.ts";
import {
  type Allowance,
  missingFileNotes,
  planAllowances,
  planMissingPaths,
  useBindMounts,
} from "./bind_mounts.ts";
import { refuseSecondName } from "./second_name.ts";
import { sharingParagraph, useSharedDirectories } from "./shared_directories.ts";
import { useSharedVolumes } from "./shared_volumes.ts";
import { accessesOfCopies, type CopyPlan, noteSentMounts, planCopies, useCopies } from "./copies.ts";
import { planSeeding, type SeededPath } from "./seeded.ts";
import { planKeptMounts } from "./kept.ts";
import type { SentImage } from "./sent_image.ts";
import { GetFoldersResponseSchema } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { formatLines } from "../../../output/mod.ts";
import { type Grant, grantAccess, planGrants } from "../consent/grants.ts";
import { openRestrictedDevices } from "../consent/restricted_devices.ts";

/** What a deployment or job does for its mounts. */
export interface MountPlan {
  readonly rows: readonly PathRow[];
  readonly copies: CopyPlan;
  /** Large read-only paths of the deployed services, which are sent as images. */
  readonly images: readonly SentImage[];
  readonly unseeded: readonly SeededPath[];
  readonly wanted: Protection;
  /** The directories that this deployment converts to managed directories. */
  readonly newDirectories: readonly string[];
  /** Mounted host paths that do not exist yet, and that the deployment will create. */
  readonly missing: readonly string[];
  readonly allowances: readonly Allowance[];
  /** The grants, other than host paths, that root gives with this deployment. */
  readonly grants: readonly Grant[];
  /** The part of the prompt about mounts of other applications' managed directories. */
  readonly sharing: Paragraph | undefined;
}

const UNPROTECTED: Protection = { copies: 0, hasBackup: false };

/**
 * Sets the final mounts of the project's services, and returns the work needed to provide them. Changes
 * nothing on disk or in the cluster.
 */
export async function planMounts(
  deployment: Omit<ManagedDirectoryRequest, "wanted">,
): Promise<{ mounts: MountPlan; managedPlan: ManagedDirectoryPlan }> {
  const { project: { application }, known, isInPlace } = deployment;
  const { mounts, facts } = await gather(deployment);
  const wanted = mounts.length > 0 ? await protectionOf(application, deployment) : UNPROTECTED;
  const bindMounts = isInPlace ? Array.from(facts.paths.values(), ({ realPath }) => realPath) : [];
  const managing = await managedDirectoryFacts(bindMounts, { ...deployment, wanted });
  const plan = await useRows(decideMounts(mounts, { ...facts, managedFacts: managing }), deployment);
  requireManageable(plan.rows, { ...deployment, facts: managing });
  const directories = new Set(plan.rows.flatMap(({ folder }) => folder ?? []));
  const newDirectories = [...directories.difference(new Set(facts.managed))];
  const managedPlan = await planManagedDirectories(newDirectories, { ...deployment, facts: managing });
  applyManagedDirectoryPlan(application, { managedPlan, known });
  return {
    managedPlan,
    mounts: { ...plan, wanted, newDirectories, allowances: await planAllowances(deployment) },
  };
}

/**
 * Plans how a job gets the files that it mounts. Unlike {@linkcode planMounts} for a deployment, this never
 * converts host directories to managed directories.
 */
export async function planJobMounts(job: Mounting): Promise<MountPlan> {
  const { project: { application }, known } = job;
  const { mounts, facts } = await gather(job);
  const wanted = mounts.length > 0 ? await protectionOf(application, job) : UNPROTECTED;
  const plan = await useRows(decideMounts(mounts, facts), job);
  for (const service of application.services) {
    service.template = withDirectoryVolumes(service, known.folders?.volumes ?? []).template;
  }
  return { ...plan, wanted, newDirectories: [], allowances: await planAllowances(job) };
}

/**
 * Plans how a project's services get the paths that they mount, without contacting a cluster. Assumes a first
 * deployment that sends copies of the files. See {@linkcode planMounts} for the normal case.
 */
export async function planMountsOffline(project: ComposeApplication, action: string): Promise<CopyPlan> {
  const mounts = pathMountsOf({ project, known: create(GetFoldersResponseSchema) });
  const paths = new Map(project.localMounts.map(({ path }) => [path, inspectElsewhere(path, { project })]));
  const rows = decideMounts(mounts, { isInPlace: false, managed: [], paths });
  const copies = await planCopies(rows, { project, action });
  useCopies(project, copies);
  project.reaches = accessesOfCopies(rows, project);
  project.mountedPaths = resolvedPathsOf(rows);
  return copies;
}

/**
 * Returns the host paths for `DeployRequest.pending_paths`: the paths to mount that have not been created
 * yet. A dry run does not extend the allowlist, so its result also has the paths that are not allowed yet.
 */
export function pendingPaths(
  { missing, allowances }: MountPlan,
  { isDryRun }: { isDryRun: boolean },
): string[] {
  return [...missing, ...isDryRun ? allowances.map(({ source }) => source) : []];
}

function resolvedPathsOf(rows: readonly PathRow[]): ComposeApplication["mountedPaths"] {
  return rows.flatMap(({ path, facts }) =>
    facts ? { path, realPath: facts.realPath, links: facts.links } : []
  );
}

async function gather(mounting: Mounting): Promise<{ mounts: PathMount[]; facts: MountFacts }> {
  const { project, known: { folders }, isInPlace } = mounting;
  await requireLivePaths(mounting);
  const { services, sources, lines } = planKeptMounts(mounting);
  Object.assign(project.application, { services, sources });
  if (lines.length > 0) await mounting.io.err(formatLines(lines));
  const mounts = pathMountsOf(mounting);
  const managed = folders?.volumes.map(({ path }) => path) ?? [];
  return { mounts, facts: { isInPlace, managed, paths: pathFactsOf(mounts, mounting) } };
}

/**
 * Rewrites the project's mounts according to how each mounted path is to be provided, such as by a bind
 * mount, a copy of the files or a volume. Does not create managed directories. Throws if a path cannot be
 * provided in the chosen way.
 */
async function useRows(
  decided: readonly PathRow[],
  mounting: Mounting,
): Promise<Pick<MountPlan, "rows" | "missing" | "grants" | "sharing" | "copies" | "images" | "unseeded">> {
  const { project, known, services } = mounting;
  await refuseSecondName(decided, mounting);
  const missing = planMissingPaths(decided, mounting);
  const rows = await useBindMounts(decided, mounting);
  const copies = await planCopies(rows, mounting);
  const needed = copies.mounts.filter(({ service }) => services.length === 0 || services.includes(service));
  const images = [...new Set(needed.flatMap(({ image }) => image ?? []))];
  const unseeded = await planSeeding(needed.flatMap(({ seeded }) => seeded ?? []), mounting);
  useCopies(project, copies);
  if (mounting.isInPlace) noteSentMounts(project, { rows, home: known.node });
  else project.reaches = accessesOfCopies(rows, project);
  useSharedVolumes(mounting);
  openRestrictedDevices(mounting);
  const grants = planGrants(mounting);
  project.reaches = [...await accessesWith(rows, mounting), ...grants.map(grantAccess)];
  project.mountedPaths = resolvedPathsOf(rows);
  project.notes = [...project.notes, ...missingFileNotes(rows, missing)];
  return {
    rows,
    missing,
    grants,
    copies,
    images,
    unseeded,
    sharing: sharingParagraph(useSharedDirectories(project, known)),
  };
}
