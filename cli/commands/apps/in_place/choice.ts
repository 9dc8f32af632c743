/** Decides which folders a deployment puts in place. */

import type { RootAccess } from "../../../../agent/node/root_access.ts";
import { overlaps } from "../../../../agent/spec/folders.ts";
import { isWithin } from "../../../../agent/spec/mounts.ts";
import { partName } from "../../../../agent/spec/volume_parts.ts";
import { enteredFolder } from "../../../compose/in_place.ts";
import { CommandError, UsageError } from "../../../exit.ts";
import { printable } from "../../../output/mod.ts";
import { type Bind, isDeployed, type Wanted } from "../node_folders/binds.ts";
import type { Conversion } from "../node_folders/conversions.ts";
import { sendableBinds } from "../node_folders/sent_paths.ts";
import { survey, type Surveyor } from "../node_folders/survey.ts";
import { type Candidate, candidatesOf, obstacleOf, presentPart, serviceObstacle } from "./candidates.ts";
import { sharedCandidates } from "./shared_volumes.ts";

/** Matches the folders whose files the machine's own programs use. An application that only reads one must not come to own it. */
const MACHINE_FOLDER = /^\/(etc|usr|var\/(?!www\b)[^/]+)(\/|$)|\/\./;

/** The folders that go in place, and those that cannot. */
export interface Choice {
  /** Name of this node; may be empty if nothing is chosen. */
  node: string;
  chosen: Candidate[];
  declined: { path: string; obstacle: string }[];
}

/** A deployment with its plan so far. `binds` are the mounts of nodes' paths in the Compose file. */
type Planning = Surveyor & {
  binds: readonly Bind[];
  conversions: readonly Conversion[];
  wanted: Wanted;
  excluded: readonly string[];
};

/**
 * Chooses all possible folders for `--in-place`, for `--from-docker`, and when root converts a folder of this node. Other deployments at
 * home choose those that the project has gained. Throws {@linkcode UsageError} if `--in-place` lacks root.
 */
export async function chooseFolders(planning: Planning): Promise<Choice> {
  const { project, known, options, root, binds, conversions, excluded, action } = planning;
  const choice: Choice = { node: "", chosen: [], declined: [] };
  if (options.inPlace && root === undefined) {
    throw new UsageError(
      `${action}: --in-place mounts folders of a node; run it as root on that node, without --api, --context and --token`,
    );
  }
  await requireLiveVolumes(planning);
  if (root === undefined || options.inPlace === false) return choice;
  const own = conversions.filter(({ source, facts }) => source.isCalled && facts.kind !== "file");
  const takesAll = options.inPlace || options.fromDocker || own.length > 0;
  if (!takesAll && (await root.places()).length === 0) return choice;
  const converting = [...options.inPlace ? conversions : own].map(({ path }) => path);
  if (takesAll) converting.push(...await smallFolders(planning));
  const candidates = candidatesOf(project, { binds, converting }).filter(({ isOfProject, mounts }) =>
    (takesAll || isOfProject) && mounts.some((each) => isDeployed(each, planning))
  );
  if (candidates.length === 0) return choice;
  const { node, nodeId } = (await survey([], planning)).called;
  if (!options.inPlace && (known.home?.nodeId ?? nodeId) !== nodeId) return choice;
  const apart = [...excluded, ...(known.folders?.volumes ?? []).map(({ path }) => path)];
  for (const each of candidates) {
    const live = options.inPlace ? undefined : placeInOtherCheckout(each, planning);
    if (live !== undefined) {
      choice.declined.push({ path: each.path, obstacle: `they are at ${live}` });
      continue;
    }
    const obstacle = obstacleOf(each, { project, apart, node: [node, nodeId] }) ??
      await machineObstacle(each, { ...planning, root });
    if (obstacle === undefined) choice.chosen.push(each);
    else if (takesAll) choice.declined.push({ path: each.path, obstacle });
  }
  return { ...choice, node };
}

/** Returns the path at which another checkout has a folder's live files. If a clone got them too, deleting it would delete the data. */
function placeInOtherCheckout(candidate: Candidate, { project, known }: Planning): string | undefined {
  const part = presentPart(candidate);
  return part && known.home?.folders.map(({ folder }) => folder!)
    .find((each) => partName(each) === partName(part) && !isWithin(each.path, project.folder))?.path;
}

/** Returns the volumes that go in place for other applications. Throws {@linkcode CommandError} if one cannot. */
export async function chooseSharedVolumes(deployment: Surveyor & { root: RootAccess }): Promise<Candidate[]> {
  const candidates = sharedCandidates(deployment);
  if (candidates.length === 0) return [];
  const { node, nodeId } = (await survey([], deployment)).called;
  for (const { path, mounts, sharedVolume } of candidates) {
    const obstacle = mounts.map((each) =>
      serviceObstacle(each, { node: [node, nodeId], isSent: false })
    ).find(Boolean) ??
      await deployment.root.placeObstacle(path);
    if (obstacle === undefined) continue;
    throw new CommandError(printable(
      `${deployment.action}: other projects cannot share its volume ${sharedVolume} at ${path}: ${obstacle}; ` +
        "change that, or put the services that mount it into one project",
      Infinity,
    ));
  }
  return candidates;
}

/** Throws if the project's folders are in place for another cluster. They are not sent, so this one would start without them. */
async function requireLiveVolumes({ project, known, root, action }: Planning): Promise<void> {
  const live = project.localMounts.find(({ path }) => enteredFolder(path, project.inPlace));
  if (live === undefined || known.home !== undefined || (await root?.places())?.length) return;
  throw new CommandError(
    `${action}: ${
      printable(live.path)
    } has the live files of another cluster; deploy from a copy of the project`,
  );
}

/** Returns the folders of this node that would otherwise be sent with the application, and that no other workload mounts. */
async function smallFolders(planning: Planning): Promise<string[]> {
  const { project } = planning;
  const paths = [...new Set(sendableBinds(planning).map(({ path }) => path))]
    .filter((path) => !enteredFolder(path, project.inPlace));
  if (paths.length === 0) return [];
  const { facts, users } = (await survey(paths, planning)).called;
  const { isSmallFolder } = await import("../../../compose/service/folder_archive.ts");
  return paths.filter((path) =>
    facts.get(path)!.kind === "folder" && !MACHINE_FOLDER.test(facts.get(path)!.realPath) &&
    users.every((user) => user.application === project.application.name || !overlaps(user.path, path)) &&
    isSmallFolder(path)
  );
}

/** Returns why this machine, or the files that it has there, rule out a folder. */
async function machineObstacle(
  candidate: Candidate,
  planning: Planning & { root: RootAccess },
): Promise<string | undefined> {
  const { path, realPath, mounts } = candidate;
  const { project, root } = planning;
  if (await root.realPath(path) !== realPath) return "a workload can change where that path leads";
  const isOutside = !overlaps(realPath, project.folder);
  if (isOutside && MACHINE_FOLDER.test(realPath) && mounts.every(({ isReadOnly }) => isReadOnly)) {
    return "it belongs to the node";
  }
  return await root.placeObstacle(realPath);
}
