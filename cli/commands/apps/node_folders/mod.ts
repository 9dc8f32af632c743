/**
 * The folders and files of nodes that an application mounts. With copies or backups, those with data become volumes: binds.ts finds
 * them, conversions.ts decides, and copying.ts acts. Small ones that are only read
 * are sent along (sent_paths.ts). Root allows the others on its node (allowances.ts).
 * See docs/explanations/compose.md.
 */

import { isDeepStrictEqual } from "node:util";
import { create } from "@bufbuild/protobuf";
import { nearest, type Placed } from "../../../../agent/spec/folder_volumes.ts";
import { isPinned } from "../../../../agent/spec/folders.ts";
import { isWithin, requestedVolumes } from "../../../../agent/spec/mounts.ts";
import { AppFoldersSchema } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import {
  LocalMountSchema,
  type MountSources,
  VolumeOriginSchema,
} from "../../../../proto/gen/hypercore/v1/origin_pb.ts";
import { VolumeService } from "../../../../proto/gen/hypercore/v1/volume_pb.ts";
import { formatLines } from "../../../output/mod.ts";
import { isIncomplete } from "../copy_record.ts";
import type { Deployment, DeployTask } from "../deployment.ts";
import { takeFirstBackup } from "../first_backup.ts";
import { type Choice, chooseFolders } from "../in_place/choice.ts";
import { requireLivePaths, skipFoldersInPlace } from "../in_place/live_files.ts";
import { planInPlace, planWithdrawal } from "../in_place/mod.ts";
import { keepReadOnlyFolders } from "../in_place/read_only_folders.ts";
import { useSharedVolumes } from "../in_place/shared_volumes.ts";
import { locationOf } from "../mount_sources.ts";
import { protectionOf } from "../protection.ts";
import { shareVolumes } from "../volume_layout.ts";
import { planAllowances } from "./allowances.ts";
import {
  type Bind,
  bindsOf,
  dataBinds,
  hasOnlyBackups,
  isDeployed,
  isProtected,
  treesToProtect,
  type Wanted,
} from "./binds.ts";
import { type Conversion, hasSource, planConversions } from "./conversions.ts";
import { Copying } from "./copying.ts";
import { conversionLines, dataLine, dataOf, type FolderPlan, leftLine, sentLine } from "./data_list.ts";
import { exclusionsOf } from "./exclusions.ts";
import { forgetUnmounted, useKnownFolders, useVolumes } from "./known_folders.ts";
import { sendSmallPaths } from "./sent_paths.ts";
import { planSharing, useSharedFolders } from "./shared_folders.ts";
import { measure, survey, type Surveyor } from "./survey.ts";
import { rootAccess } from "../mounts/root.ts";
import { belongsToNode } from "../../../../agent/spec/system_paths.ts";

/** Replaces the folders in the project's application by their volumes or contents, and returns the tasks that lead there. */
export async function planNodeFolders(given: Deployment): Promise<DeployTask[]> {
  await requireLivePaths(given);
  useSharedVolumes(given);
  const { project, project: { application } } = given;
  const mounted = bindsOf(application.services);
  useKnownFolders(project, given);
  const { known } = given;
  const before = known.folders ?? create(AppFoldersSchema);
  const { all: excluded, remembered } = exclusionsOf(given, {
    binds: mounted,
    before: before.excluded,
    volumes: before.volumes,
  });
  const sharing = useSharedFolders(project, known);
  const hasPaths = mounted.length + sharing.length + project.localMounts.length > 0 ||
    given.options.inPlace !== undefined || Boolean(given.options.sharedVolumes?.length);
  if (!hasPaths && !given.isDryRun) return [];
  const wanted = await protectionOf(application, given);
  const deployment = {
    ...given,
    root: hasPaths ? rootAccess(given) : undefined,
    wanted,
    excluded: [...excluded, ...sharing.map(({ path }) => path)],
  };
  const { conversions, choice } = await planVolumes(mounted, deployment);
  const inPlace = choice.chosen.map(({ path }) => path);
  const added = placesOf(conversions, { before: before.volumes, inPlace });
  useVolumes(project, [
    ...before.volumes.filter(({ path }) => !added.some((each) => each.path === path)),
    ...added,
  ]);
  const sent = await sendSmallPaths(deployment);
  forgetUnmounted(project);
  reportSources(application.sources!, { conversions, sent });
  const fresh = sent.map(({ path, realPath, node }) => ({ path, realPath, node }))
    .filter(({ path, realPath, node }) =>
      !before.sent.some((each) => each.path === path && each.realPath === realPath && each.node === node)
    );
  if (added.length + fresh.length > 0 || !isDeepStrictEqual(remembered, before.excluded)) {
    application.folders = create(AppFoldersSchema, {
      volumes: added,
      excluded: remembered,
      sent: [...before.sent.filter(({ path }) => !fresh.some((each) => each.path === path)), ...fresh],
    });
  }
  const staying = bindsOf(application.services).map((bind) => ({
    ...bind,
    reason: reasonOf(bind, deployment.excluded),
  }));
  const converted = before.volumes.filter((each) =>
    each.volume !== "" && mounted.some(({ path }) => nearest(path, before.volumes) === each)
  );
  const isShared = (path: string) => sharing.some(({ folder }) => isWithin(path, folder.path));
  return [
    reportOf(deployment, {
      wanted,
      conversions,
      converted,
      sent,
      staying: staying.filter(({ path }) => !isShared(path)),
      inPlace,
    }),
    ...planSharing(sharing),
    ...await planWithdrawal(conversions, deployment),
    ...await planInPlace(choice, deployment),
    ...await planAllowances(staying.filter((bind) => isDeployed(bind, given)), {
      ...deployment,
      homes: known.homes,
    }),
    ...conversions.length > 0 ? [new Copying(conversions, deployment)] : [],
    ...planFirstBackup([...converted, ...conversions.some(hasSource) ? added : []], deployment),
  ];
}

/** Tells the agent which paths of nodes are copied or sent. */
function reportSources(
  { copies, localMounts }: MountSources,
  { conversions, sent }: Pick<FolderPlan, "conversions" | "sent">,
): void {
  for (const { volume, subpath, facts: { realPath: path }, source: { node } } of conversions) {
    copies.push(create(VolumeOriginSchema, { volume, subpath, kind: "node", locations: [{ path, node }] }));
  }
  for (
    const { service, mount: { target }, path } of sent.filter(({ state }) => state !== "kept").flatMap((
      { binds },
    ) => binds)
  ) {
    localMounts.push(create(LocalMountSchema, { service: service.name, target, location: locationOf(path) }));
  }
}

/** Returns the task that backs up the copied folders that get no mirrors; none if there are none. */
function planFirstBackup(
  folders: readonly (Placed & { node: string })[],
  deployment: Deployment & { wanted: Wanted },
): DeployTask[] {
  const mounted = deployment.project.application.services
    .filter((service) => hasOnlyBackups(service, deployment.wanted) && isDeployed({ service }, deployment))
    .flatMap(({ template }) => requestedVolumes(template!));
  const volumes = folders.flatMap(({ volume, node }) =>
    node !== "" && mounted.includes(volume) ? volume : []
  );
  return volumes.length > 0 ? [{ finish: () => takeFirstBackup([...new Set(volumes)], deployment) }] : [];
}

/** Returns the entries that conversions add to those that the application has. */
function placesOf(
  conversions: readonly Conversion[],
  { before, inPlace }: { before: readonly Placed[]; inPlace: readonly string[] },
): (Placed & { node: string })[] {
  return conversions.flatMap((each) => {
    const node = hasSource(each) || inPlace.includes(each.path) ? each.source.node : "";
    return each.places.map((place) => ({ ...place, node: place.volume && node }));
  }).filter(({ path, volume }) => volume !== "" || !before.some((each) => each.path === path));
}

/** Returns the folders of nodes that become volumes now, and the folders that go in place. `binds` are those of the Compose file. */
async function planVolumes(
  binds: readonly Bind[],
  deployment: Surveyor & { wanted: Wanted; excluded: string[] },
): Promise<{ conversions: Conversion[]; choice: Choice }> {
  const { project, project: { application: { services } }, known, options, wanted, excluded } = deployment;
  // Copies and backups apply to all services that run, whichever are named.
  const used = known.homes.flatMap(({ paths }) => paths);
  const trees = treesToProtect(dataBinds(bindsOf(services), excluded), { services, wanted })
    .filter((tree) => tree.some((bind) => isDeployed(bind, deployment) || used.includes(bind.path)));
  const written = await convert(trees, { ...deployment, isLocal: options.fromDocker === true });
  const choice = await chooseFolders({ ...deployment, binds, conversions: written });
  // In place, the folders that services only read need volumes too.
  const added = choice.chosen.map(({ path }) => path).filter((path) =>
    !written.some((each) => each.path === path)
  );
  if (added.length > 0) {
    keepReadOnlyFolders(project, { home: known.home, added });
    skipFoldersInPlace(project, known);
  }
  const readTrees = added.map((path) => bindsOf(services).filter((each) => isWithin(each.path, path)));
  const read = await convert(readTrees.filter(({ length }) => length > 0), { ...deployment, isLocal: true });
  return { conversions: await shareVolumes([...written, ...read], deployment), choice };
}

/** Returns the conversions of these trees, with their sizes. Throws {@linkcode CommandError} if one is impossible. */
async function convert(
  trees: readonly Bind[][],
  deployment: Surveyor & { excluded: string[]; isLocal: boolean },
): Promise<Conversion[]> {
  const { project: { application: { name } }, known, excluded, isLocal, api, action } = deployment;
  if (trees.length === 0) return [];
  const { nodes, missing } = await survey(
    [...new Set(trees.flat().map(({ path }) => path))],
    deployment,
  );
  const { volumes } = await api.client(VolumeService).list({}).catch(api.failure(action));
  const converted = (known.folders?.volumes ?? []).filter(({ volume }) => volume !== "");
  const conversions = planConversions(trees, {
    application: name,
    action,
    nodes,
    missing,
    homes: known.homes,
    isLocal,
    elsewhere: [...excluded, ...converted.map(({ path }) => path)],
    taken: new Set(volumes.map(({ name }) => name).filter((name) => !isIncomplete(name, deployment))),
  });
  await measure(conversions, deployment);
  return conversions;
}

/** Returns the task that tells the user where the data is, and asks before a folder becomes a volume. */
function reportOf({ project, isDryRun }: Deployment, plan: FolderPlan): DeployTask {
  const { wanted, conversions, sent, staying } = plan;
  const { name, services } = project.application;
  const isWanted = services.some((service) => isProtected(service, wanted));
  const data = isWanted && isDryRun ? dataOf(project, plan) : [];
  const left = staying.filter(({ mount, service }) =>
    isProtected(service, wanted) && !mount.readOnly && isPinned(mount)
  );
  const lines = [
    ...Array.from(Map.groupBy(left, ({ path }) => path).values(), leftLine),
    ...conversions.flatMap((each) =>
      conversionLines(each, { application: name, isInPlace: plan.inPlace.includes(each.path) })
    ),
    ...sent.map(sentLine),
    ...data.length > 0 ? ["data:", ...data.map(dataLine)] : [],
  ];
  const needsConsent = conversions.length > 0 || sent.some(({ state }) => state === "new");
  return {
    paragraph: {
      text: formatLines(lines),
      needsConsent,
      alternative: needsConsent ? "--exclude-folder PATH leaves a folder on its node" : undefined,
    },
    json: isWanted && isDryRun ? { data } : {},
  };
}

function reasonOf(
  { path, mount }: Bind,
  excluded: readonly string[],
): FolderPlan["staying"][number]["reason"] {
  if (nearest(path, excluded.map((path) => ({ path }))) !== undefined) return "excluded";
  return belongsToNode(path) ? "system" : mount.readOnly ? "read-only" : "unprotected";
}
