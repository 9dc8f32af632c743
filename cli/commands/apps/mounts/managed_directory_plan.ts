/**
 * Plans the conversion of directories to managed directories. directories_to_manage.ts chooses them, and
 * ../data/managed_directories.ts carries out the plan. See docs/explanations/storage.md.
 */

import { existsSync } from "node:fs";
import { dirname } from "node:path";
import { create } from "@bufbuild/protobuf";
import { withDirectoryVolumes } from "../../../../agent/spec/directory_volumes.ts";
import { commonDirectory } from "../../../../agent/spec/directories.ts";
import { isWithin } from "../../../../agent/spec/mounts.ts";
import { belongsToNode } from "../../../../agent/spec/host/system_paths.ts";
import { AppFoldersSchema, type Application } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { VolumeOriginSchema } from "../../../../proto/gen/hypercore/v1/origin_pb.ts";
import { VolumeService } from "../../../../proto/gen/hypercore/v1/volume_pb.ts";
import { nodeVolumeName } from "../../../../runtime/volumes/generated_names.ts";
import { shareCopies } from "../../../compose/volume_copies.ts";
import { CommandError } from "../../../exit.ts";
import { withElapsedTime } from "../../../output/elapsed_time.ts";
import { formatBytes, formatLines, printable } from "../../../output/mod.ts";
import { isIncomplete } from "./copy_record.ts";
import type { CopiedDirectory, Deployment } from "../deployment/deployment.ts";
import type { Paragraph } from "../deployment/question.ts";
import { usedPaths } from "./managed_directory_facts.ts";
import { diskUsage } from "./disks.ts";
import { rememberedExclusions } from "./exclusions.ts";
import { blockerOf, directoriesAround, type ManagedDirectoryFacts } from "./directories_to_manage.ts";
import { planSharedVolumes } from "./shared_volumes.ts";

/** A deployment's plan for converting directories to managed directories. */
export interface ManagedDirectoryPlan {
  /**
   * The host directories that this deployment converts to managed directories. Those that are already managed
   * are not listed.
   */
  readonly folders: readonly CopiedDirectory[];
  /** Volumes to mount on the host so that other applications can share them; see shared_volumes.ts. */
  readonly sharedVolumes: readonly { readonly path: string; readonly volume: string }[];
  /** Names of the services that must be stopped because they still mount the old directories. */
  readonly stoppedServices: readonly string[];
  /** Paths that the user has excluded from becoming managed directories; see `AppFolders.excluded`. */
  readonly excluded: readonly string[];
  /** The working directory of the user's shell. */
  readonly shellDirectory: string;
  readonly paragraph: Paragraph;
}

/**
 * Plans a volume, with a name and size, for each directory that will become managed. Throws {@linkcode
 * CommandError} if a job is using one of the directories.
 */
export async function planManagedDirectories(
  paths: readonly string[],
  deployment: Deployment & { facts: ManagedDirectoryFacts },
): Promise<ManagedDirectoryPlan> {
  const { project: { application }, action, io } = deployment;
  const users = (paths.length === 0 ? [] : await usedPaths(deployment)).filter((each) =>
    each.application === application.name && !belongsToNode(each.path) &&
    // Stop the services that mount one of the paths to convert, and those whose mount source no longer
    // exists. Such a source may have been renamed to one of these paths while the service still has it
    // mounted.
    (commonDirectory([each.path], paths) || (each.service !== undefined && !existsSync(each.path)))
  );
  const job = users.find(({ service }) => service === undefined);
  if (job !== undefined) {
    throw new CommandError(
      printable(`${action}: ${job.owner} uses ${job.path}; wait until it exits, or remove it`, Infinity),
    );
  }
  const plan = {
    folders: await withVolumes(paths, deployment),
    sharedVolumes: await planSharedVolumes(deployment),
    stoppedServices: [...new Set(users.map(({ service }) => service!))].sort(),
    excluded: rememberedExclusions(deployment),
    shellDirectory: io.cwd(),
  };
  return { ...plan, paragraph: paragraphOf(plan, deployment.facts) };
}

/**
 * Updates an application for its planned managed directories. Replaces the services' bind mounts of these
 * directories with mounts of their volumes, and lists the new directories in the request that goes to the
 * agent.
 */
export function applyManagedDirectoryPlan(
  application: Application,
  { managedPlan: { folders, excluded }, known }: Pick<Deployment, "known"> & {
    managedPlan: ManagedDirectoryPlan;
  },
): void {
  const volumes = folders.map(({ path, volume }) => ({ path, volume, node: known.node }));
  for (const service of application.services) {
    service.template = withDirectoryVolumes(service, [...known.folders?.volumes ?? [], ...volumes]).template;
  }
  shareCopies(application.services.map(({ template }) => template));
  if (volumes.length === 0 && JSON.stringify(excluded) === JSON.stringify(known.folders?.excluded ?? [])) {
    return;
  }
  application.folders = create(AppFoldersSchema, { volumes, excluded: [...excluded] });
  for (const { path, volume } of folders) {
    application.sources!.copies.push(
      create(VolumeOriginSchema, { volume, kind: "node", path }),
    );
  }
}

/**
 * Gives each path a volume name and measures its size. Never reuses the name of an existing volume, which
 * holds other files.
 */
async function withVolumes(paths: readonly string[], deployment: Deployment): Promise<CopiedDirectory[]> {
  if (paths.length === 0) return [];
  const { project: { application }, api, action, io } = deployment;
  const { volumes } = await api.client(VolumeService).list({}).catch(api.failure(action));
  const taken = volumes.map(({ name }) => name).filter((name) => !isIncomplete(name, deployment));
  const nameOf = (path: string, count = 1): string => {
    const name = nodeVolumeName(application.name, { path, count });
    return taken.includes(name) ? nameOf(path, count + 1) : name;
  };
  const measured = Promise.all(
    paths.map(async (path) => ({
      label: path,
      path,
      volume: nameOf(path),
      sizeBytes: await diskUsage(path),
    })),
  );
  return await withElapsedTime(measured, { label: "measuring the size of the directories", io });
}

function paragraphOf(plan: Omit<ManagedDirectoryPlan, "paragraph">, facts: ManagedDirectoryFacts): Paragraph {
  const { folders, sharedVolumes, stoppedServices } = plan;
  const { projectDirectory } = facts;
  const paths = folders.map(({ path }) => path);
  const isPartial = paths.some((path) => path !== projectDirectory && isWithin(path, projectDirectory));
  const blocker = isPartial && blockerOf(projectDirectory, facts);
  const repository = paths.includes(projectDirectory) ? repositoryAround(projectDirectory) : undefined;
  const around = facts.foreign.filter((each) =>
    !each.isMigrating && !belongsToNode(each.path) && paths.some((path) => isWithin(path, each.path))
  );
  const subjects = folders.map(({ path, sizeBytes }) => `${path} (${formatBytes(sizeBytes)})`).join(", ");
  const stop = stoppedServices.length > 0
    ? `, and stops ${stoppedServices.join(", ")} to complete the copy`
    : "";
  const lines = [
    ...folders.length > 0
      ? [
        `! converts ${subjects} to ${
          folders.length > 1 ? "managed directories" : "a managed directory"
        }${stop}`,
      ]
      : [],
    ...blocker ? [`= converts only parts of ${projectDirectory}, not the whole directory: ${blocker}`] : [],
    ...repository
      ? [`= Git will not find its repository from ${projectDirectory}; run it in ${repository}`]
      : [],
    ...new Set(
      around.map(({ owner, path }) =>
        `! ${owner} uses ${path}, and may no longer see the files of the managed directories in it`
      ),
    ),
    ...sharedVolumes.map(({ path, volume }) =>
      `! mounts the volume ${volume} at ${path}, so that other applications can share it`
    ),
  ];
  const general = [
    "A managed directory is a volume that is mounted at the directory's own path, so that it can be mirrored and backed up. The old directory is set aside.",
    'The managed directory itself cannot be renamed, "rsync -x" skips it, and every access fails while another node has the data.',
  ];
  return {
    text: formatLines(lines),
    general: folders.length > 0 ? general : [],
    needsConsent: lines.length > 0,
    alternative: folders.length > 0 ? "--exclude-folder PATH leaves a directory as it is" : undefined,
  };
}

/**
 * Returns the root of the Git repository that contains this directory, or undefined if there is none or the
 * directory is a repository itself. Once a volume is mounted on the directory, Git no longer finds that
 * repository from inside it, because Git does not search across a mount point.
 */
function repositoryAround(directory: string): string | undefined {
  if (existsSync(`${directory}/.git`)) return undefined;
  return directoriesAround(dirname(directory), "/").findLast((each) => existsSync(`${each}/.git`));
}
