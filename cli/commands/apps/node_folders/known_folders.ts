import { posix } from "node:path";
import { create } from "@bufbuild/protobuf";
import { type Placed, withFolderVolumes } from "../../../../agent/spec/folder_volumes.ts";
import { commonFolder } from "../../../../agent/spec/folders.ts";
import {
  AppService,
  type GetFoldersResponse,
  GetFoldersResponseSchema,
} from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { Api } from "../../../client/mod.ts";
import { nodeMountNote } from "../../../compose/service/volumes.ts";
import type { ComposeApplication } from "../../../compose/types.ts";
import { shareCopies } from "../../../compose/volume_copies.ts";
import { bindsOf } from "./binds.ts";
import { keepSentPaths } from "./sent_paths.ts";

/** Returns what the cluster remembers of a project's folders, and makes its services mount those that have become volumes. */
export async function useKnownFolders(
  project: ComposeApplication,
  { api, action }: { api: Api; action: string },
): Promise<GetFoldersResponse> {
  const { name, services } = project.application;
  if (bindsOf(services).length === 0) return create(GetFoldersResponseSchema);
  const known = await api.client(AppService).getFolders({ application: name }).catch(api.failure(action));
  useVolumes(project, known.folders?.volumes ?? []);
  return known;
}

/** Gives a project's services the volumes and contents that earlier deployments have put in place of their folders. */
export async function useDeployedFolders(
  project: ComposeApplication,
  options: { api: Api; action: string },
): Promise<void> {
  const known = await useKnownFolders(project, options);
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
