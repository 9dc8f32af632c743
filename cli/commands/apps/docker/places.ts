/** What a deployment does about Docker when folders stay in place. */

import { create } from "@bufbuild/protobuf";
import { commonFolder } from "../../../../agent/spec/folders.ts";
import { isWithin } from "../../../../agent/spec/mounts.ts";
import { type SharedFolder, SharedFolderSchema } from "../../../../proto/gen/hypercore/v1/home_pb.ts";
import { NodeService } from "../../../../proto/gen/hypercore/v1/node_pb.ts";
import { realPath } from "../../../compose/reaches.ts";
import type { FolderInPlace } from "../../../compose/types.ts";
import { CommandError } from "../../../exit.ts";
import { printable } from "../../../output/mod.ts";
import type { Deployment, DeployTask, Planned } from "../deployment.ts";
import { barrierOf } from "./barrier.ts";
import type { DockerState } from "./engine.ts";
import { tiesOf } from "./neighbors.ts";
import type { DockerProject } from "./project.ts";

/** A planned deployment, and the project of Docker that it replaces. */
export interface PlannedMove extends Planned {
  replaced: DockerProject;
}

export function placesOf({ tasks }: Planned): FolderInPlace[] {
  return tasks.flatMap(({ inPlace = [] }) => inPlace);
}

/** Returns the folders that the earlier projects of a move put in place, as the cluster will report them. */
export async function plannedSharedFolders(
  { options: { plannedInPlace = [] }, api, action }: Deployment,
): Promise<SharedFolder[]> {
  if (plannedInPlace.length === 0) return [];
  const { nodeName: node } = await api.client(NodeService).info({}).catch(api.failure(action));
  return plannedInPlace.map(({ application, path }) =>
    create(SharedFolderSchema, { application, path, node })
  );
}

/** Returns the folders and files of this machine that become volumes. */
export function copiedPaths({ project: { application, keptFiles } }: Planned): string[] {
  return [...application.sources!.copies.flatMap(({ locations }) => locations), ...keptFiles].map((
    { path },
  ) => path);
}

/** Returns the task that notes a project's folders in place in the journal, with what keeps it from writing to any of `all`. */
export function planPlaceRecord(
  move: PlannedMove,
  { all, docker }: { all: readonly PlannedMove[]; docker: DockerState },
): DeployTask {
  const live = [...move.project.inPlace, ...all.flatMap(placesOf)].map(({ path }) => path);
  return {
    async record() {
      const barrier = await barrierOf(move, { live, project: move.replaced, docker });
      await move.journal.add("places", { ...barrier, paths: placesOf(move).map(({ path }) => path) });
    },
  };
}

/** Throws {@linkcode CommandError} if two projects would no longer see the same files. `moves` are in the order of their rollouts. */
export function checkSharedFolders(moves: readonly PlannedMove[], action: string): void {
  for (const [at, later] of moves.entries()) {
    const earlier = moves.slice(0, at);
    const places = earlier.flatMap(placesOf);
    for (const other of earlier) {
      const copied = [other, later].flatMap(copiedPaths).filter((each) =>
        !places.some(({ path }) => isWithin(each, path))
      );
      const shared = tiesOf(other.replaced, later.replaced).flatMap(({ kind, name }) =>
        kind === "folder" ? realPath(name) : []
      );
      const path = commonFolder(shared, copied);
      if (path === undefined) continue;
      throw new CommandError(printable(
        `${action}: ${other.replaced.name} and ${later.replaced.name} would no longer share ${path}, because it is copied, and is not in ` +
          "place when the second one starts; first put the services that mount it into one project",
        Infinity,
      ));
    }
  }
}
