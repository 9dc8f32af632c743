/**
 * The folders and files of nodes that an application mounts. With copies or backups, those with data become volumes: binds.ts finds
 * them, conversions.ts decides, and copying.ts acts. Root allows the others on its node (allowances.ts).
 * See docs/decisions/node-folders.md.
 */

import { isDeepStrictEqual } from "node:util";
import { create } from "@bufbuild/protobuf";
import { nearest } from "../../../../agent/spec/folder_volumes.ts";
import { AppFoldersSchema, type GetFoldersResponse } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { VolumeService } from "../../../../proto/gen/hypercore/v1/volume_pb.ts";
import { CommandError } from "../../../exit.ts";
import { formatLines } from "../../../output/mod.ts";
import type { Deployment, DeployTask } from "../deployment.ts";
import { protectionOf } from "../protection.ts";
import { planAllowances } from "./allowances.ts";
import { type Bind, bindsOf, dataBinds, isProtected, treesToProtect, type Wanted } from "./binds.ts";
import { type Conversion, planConversions } from "./conversions.ts";
import { Copying } from "./copying.ts";
import { conversionLines, dataLine, dataOf, type FolderPlan, namesOf } from "./data_list.ts";
import { exclusionsOf } from "./exclusions.ts";
import { useKnownFolders, useVolumes } from "./known_folders.ts";
import { measure, rootAccess, survey, type Surveyor } from "./survey.ts";
import { belongsToNode } from "./system_paths.ts";

/** Replaces the folders in the project's application by their volumes, and returns the tasks that lead there. */
export async function planNodeFolders(given: Deployment): Promise<DeployTask[]> {
  const { project, project: { application } } = given;
  const mounted = bindsOf(application.services);
  const deployment = { ...given, root: mounted.length > 0 ? rootAccess(given) : undefined };
  const known = await useKnownFolders(project, deployment);
  const { volumes: converted = [], excluded: before = [] } = known.folders ?? {};
  const excluded = exclusionsOf(deployment, { binds: mounted, before, volumes: converted });
  if (mounted.length === 0 && !given.isDryRun) return [];
  const wanted = await protectionOf(application, deployment);
  const conversions = await convert({ ...deployment, known, wanted, excluded: excluded.all });
  const added = conversions.flatMap((each) =>
    each.places.map((place) => ({
      ...place,
      node: place.volume && each.facts.kind !== "absent" ? each.source.node : "",
    }))
  ).filter(({ path, volume }) => volume !== "" || !converted.some((each) => each.path === path));
  useVolumes(project, [
    ...converted.filter(({ path }) => !added.some((each) => each.path === path)),
    ...added,
  ]);
  if (added.length > 0 || !isDeepStrictEqual(excluded.remembered, before)) {
    application.folders = create(AppFoldersSchema, { volumes: added, excluded: excluded.remembered });
  }
  const staying = bindsOf(application.services).map((bind) => ({
    ...bind,
    reason: reasonOf(bind, excluded.all),
  }));
  const inUse = converted.filter((each) =>
    each.volume !== "" && mounted.some(({ path }) => nearest(path, converted) === each)
  );
  const report = reportOf(deployment, { wanted, conversions, converted: inUse, staying });
  const deployed = staying.filter((bind) => isDeployed(bind, given));
  return [
    report,
    ...await planAllowances(deployed, { ...deployment, homes: known.homes }),
    ...conversions.length > 0 ? [new Copying(conversions, { ...deployment, wanted })] : [],
  ];
}

/** Returns the folders that become volumes now, with their sizes. Throws {@linkcode CommandError} if one cannot. */
async function convert(
  deployment: Surveyor & { known: GetFoldersResponse; wanted: Wanted; excluded: string[] },
): Promise<Conversion[]> {
  const { project: { application: { name, services } }, known, wanted, excluded, api, action } = deployment;
  const trees = treesToProtect(dataBinds(bindsOf(services), excluded), { services, wanted })
    .filter((tree) => tree.some((bind) => isDeployed(bind, deployment)));
  if (trees.length === 0) return [];
  const { nodes, missing } = await survey([...new Set(trees.flat().map(({ path }) => path))], deployment);
  if (nodes.length === 0) {
    throw new CommandError(`${action}: this agent is too old to protect folders; upgrade its node`);
  }
  const { volumes } = await api.client(VolumeService).list({}).catch(api.failure(action));
  const converted = (known.folders?.volumes ?? []).filter(({ volume }) => volume !== "");
  const conversions = planConversions(trees, {
    application: name,
    action,
    nodes,
    missing,
    homes: known.homes,
    isLocal: deployment.options.fromDocker === true,
    elsewhere: [...excluded, ...converted.map(({ path }) => path)],
    taken: new Set(volumes.map(({ name }) => name)),
  });
  await measure(conversions, deployment);
  return conversions;
}

/** Returns the task that tells the user where the data is, and asks before a folder becomes a volume. */
function reportOf({ project, isDryRun }: Deployment, plan: FolderPlan): DeployTask {
  const { wanted, conversions, converted, staying } = plan, { name, services } = project.application;
  const isWanted = services.some((service) => isProtected(service, wanted));
  const data = isWanted && isDryRun ? dataOf(project, plan) : [];
  const left = staying.filter(({ reason, mount }) =>
    isWanted && reason === "excluded" && !mount.readOnly && mount.pinned !== false
  );
  const lines = [
    ...converted.map(({ path, volume }) =>
      `= keeps ${path} in the volume ${volume}; nothing is written to that path of a node`
    ),
    ...Array.from(
      Map.groupBy(left, ({ path }) => path),
      ([path, binds]) =>
        `= leaves out ${path}: it has no copy and no backup, and keeps ${
          namesOf(binds).join(", ")
        } on its node`,
    ),
    ...conversions.flatMap((each) => conversionLines(each, name)),
    ...data.length > 0 ? ["data:", ...data.map(dataLine)] : [],
  ];
  const needsConsent = conversions.length > 0;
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

function isDeployed({ service }: Bind, { services }: Deployment): boolean {
  return services.length === 0 || services.includes(service.name);
}
