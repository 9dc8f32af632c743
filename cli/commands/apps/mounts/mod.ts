/** What becomes of the paths that the services of a project mount. See docs/guides/files.md. */

import { posix } from "node:path";
import { withFolderVolumes } from "../../../../agent/spec/folder_volumes.ts";
import { commonFolder } from "../../../../agent/spec/folders.ts";
import { realPath } from "../../../compose/reaches.ts";
import { nodeMountNote } from "../../../compose/service/volumes.ts";
import type { ComposeApplication } from "../../../compose/types.ts";
import type { Deployment, DeployTask } from "../deployment.ts";
import { describeSources } from "../mount_sources.ts";
import { protectionOf } from "../protection.ts";
import { planAllowances } from "./allowances.ts";
import { bindsOf } from "./binds.ts";
import { coverFacts, type CoverRequest } from "./cover_facts.ts";
import { applyCovering, type CoverPlan, planCovering } from "./cover_plan.ts";
import { foldersToCover } from "./folders_to_cover.ts";
import { knownFolders, requireLivePaths } from "./known_folders.ts";
import { sharingParagraph, useSharedFolders } from "./shared_folders.ts";
import { useSharedVolumes } from "./shared_volumes.ts";

/** Gives the services of a project their final mounts, and returns what must be done for these. */
export async function planMounts(
  deployment: Omit<CoverRequest, "wanted">,
): Promise<{ cover: CoverPlan; tasks: DeployTask[] }> {
  const { project, project: { application }, known, isAtHome } = deployment;
  await requireLivePaths(deployment);
  useSharedVolumes(deployment);
  describeSources(project, { ...deployment, folders: known.folders });
  const sharing = useSharedFolders(project, known);
  const binds = isAtHome
    ? bindsOf(application.services).map((each) => ({ ...each, path: realPath(each.path) }))
    : [];
  const written = binds.filter(({ mount }) => !mount.readOnly).map(({ path }) => path);
  const mounted = Array.from(Map.groupBy(binds, ({ path }) => path), ([path, all]) => ({
    path,
    isReadOnly: commonFolder([path], written) === undefined,
    services: all.map(({ service }) => service.name),
  }));
  const wanted = binds.length > 0
    ? await protectionOf(application, deployment)
    : { copies: 0, hasBackup: false };
  const facts = await coverFacts(mounted.map(({ path }) => path), { ...deployment, wanted });
  const { folders } = foldersToCover(mounted, facts);
  const cover = await planCovering(folders, { ...deployment, facts });
  for (const { mount, path } of binds) {
    if (commonFolder([path], [...folders, ...facts.covered])) mount.source = path;
  }
  applyCovering(application, { cover, known });
  forgetUnmounted(project);
  const tasks = [
    { paragraph: cover.paragraph },
    { paragraph: sharingParagraph(sharing) },
    ...await planAllowances(bindsOf(application.services), deployment),
  ];
  return { cover, tasks };
}

/** Makes the services of a project mount the volumes that earlier deployments have made of their paths. */
export function useKnownFolders(
  project: ComposeApplication,
  { known: { folders }, options, io }: Pick<Deployment, "known" | "options" | "io">,
): void {
  for (const service of project.application.services) {
    service.template = withFolderVolumes(service, folders?.volumes ?? []).template;
  }
  describeSources(project, { folders, options, io });
}

/** Like {@linkcode useKnownFolders}, and also with what other applications share. */
export async function useDeployedFolders(
  project: ComposeApplication,
  options: Pick<Deployment, "api" | "action" | "options" | "io">,
): Promise<void> {
  const known = await knownFolders(project, options);
  useSharedVolumes({ ...options, project, known });
  useKnownFolders(project, { ...options, known });
  useSharedFolders(project, known);
  forgetUnmounted(project);
}

/** Removes the reaches and notes about paths of the node that no service mounts any more. */
function forgetUnmounted(project: ComposeApplication): void {
  const mounted = bindsOf(project.application.services).map(({ path }) => path);
  const pathOf = (name: string) => posix.resolve(name.replace(/:r[ow]$/, ""));
  const folders = project.reaches.filter(({ kind }) => kind === "folder");
  const gone = folders.filter(({ name }) => commonFolder([pathOf(name)], mounted) === undefined);
  const untrue = folders.map(({ name }) => pathOf(name)).filter((path) => !mounted.includes(path)).map(
    nodeMountNote,
  );
  project.reaches = project.reaches.filter((reach) => !gone.includes(reach));
  project.notes = project.notes.filter((note) => !untrue.some((text) => note.text.endsWith(text)));
}
