import { posix } from "node:path";
import { type Placed, withFolderVolumes } from "../../../../agent/spec/folder_volumes.ts";
import { commonFolder } from "../../../../agent/spec/folders.ts";
import { AppService, type GetFoldersResponse } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { Api } from "../../../client/mod.ts";
import { nodeMountNote } from "../../../compose/service/volumes.ts";
import type { ComposeApplication } from "../../../compose/types.ts";
import { shareCopies } from "../../../compose/volume_copies.ts";
import type { Deployment } from "../deployment.ts";
import { skipFoldersInPlace } from "../in_place/live_files.ts";
import { keepReadOnlyFolders } from "../in_place/read_only_folders.ts";
import { useSharedVolumes } from "../in_place/shared_volumes.ts";
import { describeSources } from "../mount_sources.ts";
import { useKnownLayout } from "../volume_layout.ts";
import { bindsOf } from "./binds.ts";
import { keepSentPaths } from "./sent_paths.ts";
import { keepSharedMounts, useSharedFolders } from "./shared_folders.ts";

/** Returns what the cluster remembers of a project's folders. */
export function knownFolders(
  { application }: ComposeApplication,
  { api, action }: { api: Api; action: string },
): Promise<GetFoldersResponse> {
  return api.client(AppService).getFolders({ application: application.name }).catch(api.failure(action));
}

/** Makes the services of a project mount the volumes that have taken the place of their sources. */
export function useKnownFolders(
  project: ComposeApplication,
  { known, known: { folders }, options, io }: Pick<Deployment, "known" | "options" | "io">,
): void {
  keepSharedMounts(project, known);
  keepReadOnlyFolders(project, known);
  useKnownLayout(project, folders);
  useVolumes(project, folders?.volumes ?? []);
  describeSources(project, { folders, options, io });
  skipFoldersInPlace(project, known);
}

/** Gives a project's services the volumes and contents that earlier deployments have put in place of their folders. */
export async function useDeployedFolders(
  project: ComposeApplication,
  options: Pick<Deployment, "api" | "action" | "options" | "io">,
): Promise<void> {
  const known = await knownFolders(project, options);
  useSharedVolumes({ ...options, project, known });
  useKnownFolders(project, { ...options, known });
  useSharedFolders(project, known);
  keepSentPaths(bindsOf(project.application.services), known);
  forgetUnmounted(project);
}

/** Makes the services of a project mount volumes in place of these folders. */
export function useVolumes(project: ComposeApplication, folders: readonly Placed[]): void {
  if (folders.length === 0) return;
  const { services } = project.application;
  for (const service of services) {
    service.template!.mounts = withFolderVolumes(service, folders).template!.mounts;
  }
  shareCopies(services.map(({ template }) => template!));
}

/** Removes the reaches and notes about paths of the node that no service mounts any more. */
export function forgetUnmounted(project: ComposeApplication): void {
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
