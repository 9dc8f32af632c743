import { resolve } from "node:path";
import { Code, ConnectError } from "@connectrpc/connect";
import { commonDirectory, writtenDirectories } from "../../../../agent/spec/directories.ts";
import { ClusterService } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { AppService } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { Project } from "../../../../proto/gen/hypercore/v1/project_pb.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { realPath } from "../../../compose/external_access.ts";
import { CommandError } from "../../../exit.ts";
import { printable } from "../../../output/mod.ts";
import type { PathRow } from "./decide.ts";
import type { Mounting } from "../deployment/deployment.ts";
import { rowsInPlace } from "./bind_mounts.ts";

/**
 * Throws {@linkcode CommandError} if a first deployment would write to a path that another application from
 * the same Compose file already writes. Otherwise a forgotten `-p` would start a second database on the same
 * files.
 */
export async function refuseSecondName(rows: readonly PathRow[], mounting: Mounting): Promise<void> {
  const { project: { application, managed }, known, api, action } = mounting;
  const written = rowsInPlace(rows, mounting).flatMap(({ isReadOnly, facts }) =>
    isReadOnly ? [] : facts!.realPath
  );
  if (known.isDeployed || written.length === 0) return;
  const { states } = await api.client(ClusterService).list({}).catch(api.failure(action));
  const writers = new Map<string, string>();
  for (const { node, workloads } of states) {
    for (const { sourceRequest } of workloads) {
      const name = sourceRequest?.replica?.application;
      if (name === undefined) continue;
      const directories = managed.filter((each) => each.application === name).map(({ path }) => path);
      const path = commonDirectory(written, [
        ...directories,
        ...node?.id === known.nodeId ? writtenDirectories(sourceRequest!) : [],
      ]);
      if (path !== undefined) writers.set(name, path);
    }
  }
  for (const [name, path] of writers) {
    // Fetch the other application's Compose project. It has none if it was deployed directly through the API.
    const other = await api.client(AppService).getProject({ application: name }).catch((error) =>
      ConnectError.from(error).code === Code.NotFound ? undefined : api.failure(action)(error)
    );
    if (
      other === undefined || composeFiles(other.project!).isDisjointFrom(composeFiles(application.project!))
    ) continue;
    throw new CommandError(printable(
      `${action}: the application "${name}" comes from the same Compose file, and writes to ${path}; ` +
        `add ${commandLine`-p ${name}`} to update it, or use a copy of the project`,
      Infinity,
    ));
  }
}

/**
 * Returns the resolved paths of a project's Compose files: the ones given with `-f`, or else the ones found
 * in its directory.
 */
function composeFiles({ folder, files, arguments: words }: Project): Set<string> {
  const named = words.filter((_, at) => words[at - 1] === "-f");
  const found = files.map(({ path }) => path).filter((path) => /^[^/]+\.ya?ml$/.test(path));
  return new Set((named.length > 0 ? named : found).map((path) => realPath(resolve(folder, path))));
}
