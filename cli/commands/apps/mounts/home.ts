/**
 * The client side of the rule that an application with a home node is deployed only from its project
 * directory on that node. The agent enforces the rule; see agent/spec/home/project_home.ts.
 */

import { existsSync } from "node:fs";
import { relative } from "node:path";
import { create } from "@bufbuild/protobuf";
import type { RootAccess } from "../../../../agent/node/root_access.ts";
import { homeProblem, hostPathOf, tokenProblem } from "../../../../agent/spec/home/project_home.ts";
import { type ProjectHome, ProjectHomeSchema } from "../../../../proto/gen/hypercore/v1/project_pb.ts";
import { isWithin } from "../../../../agent/spec/mounts.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { fileIdOf } from "../../../../runtime/access/write_history.ts";
import { isRootOnNode } from "../../../client/on_node.ts";
import { realPath } from "../../../compose/external_access.ts";
import type { ComposeApplication } from "../../../compose/types.ts";
import { CommandError } from "../../../exit.ts";
import { printable } from "../../../output/mod.ts";
import type { HostMounts } from "../consent/review.ts";
import type { Deployment } from "../deployment/deployment.ts";
import { leftFilesProblem } from "./left_files.ts";
import { rootAccess } from "../deployment/root.ts";

/**
 * The parts of a deployment or job that are needed to check on which node and in which directory the
 * application's project is.
 */
export type AtHome = Pick<Deployment, "project" | "known" | "services" | "options" | "action" | "io">;

/**
 * Returns the home node and project directory (`Application.home`) that a deployment or job ties the
 * application to. Throws {@linkcode CommandError} if the application is already tied to another node or
 * directory.
 */
export function planHome(
  { project, known, services, options, action, io, isJob = false }: AtHome & { isJob?: boolean },
): ProjectHome | undefined {
  const isRoot = isRootOnNode({ options, io });
  if (!isRoot && known.folders?.home !== undefined) {
    throw new CommandError(printable(`${action}: ${tokenProblem(known.folders.home, known)}`, Infinity));
  }
  const home = isRoot && options.inPlace !== false ? describe(project) : undefined;
  const problem = known.folders && homeProblem(known.folders, {
    application: project.application.name,
    from: home && { ...home, nodeId: known.nodeId },
    services: project.application.services,
    kept: known.isDeployed ? keptServices(project.application, { services, known }) : [],
    isJob,
    choices: options.mountData ?? [],
    isDeployed: known.isDeployed,
    exists: existsSync,
  });
  const reason = problem ?? (home && leftFilesProblem({ project, known, options }));
  if (reason !== undefined) throw new CommandError(printable(`${action}: ${reason}`, Infinity));
  return home;
}

/**
 * Returns the host paths, both bind mounts and managed directories, that the deployed services mount. Call
 * this after the mounts are planned.
 */
export function mountedPaths({ project: { application }, known, services }: AtHome) {
  const volumes = [application.folders, known.folders].flatMap((directories) => directories?.volumes ?? []);
  return application.services.filter(({ name }) => services.length === 0 || services.includes(name))
    .flatMap(({ name: service, template }) =>
      template.mounts.flatMap((mount) => {
        const path = hostPathOf(mount, { volumes });
        return path === undefined ? [] : { service, target: mount.target, path, isReadOnly: mount.readOnly };
      })
    );
}

/**
 * Throws {@linkcode CommandError} if a future project directory overlaps a path that this node lets every
 * workload mount.
 */
export function requireClosedDirectory(
  directory: string,
  { root, action }: { root: RootAccess; action: string },
): void {
  const open = root.openPathAt(directory);
  if (open === undefined) return;
  const remedy = open.isFlag
    ? "remove that path from the agent's --allow-mount"
    : `run: ${commandLine`sudo hypercore node disallow ${open.path}`}`;
  throw new CommandError(printable(
    `${action}: every workload may mount ${open.path}, which would expose the project's files; use another directory, or ${remedy}`,
    Infinity,
  ));
}

/**
 * If the planned services mount paths in the project directory, throws {@linkcode CommandError} if that
 * directory overlaps a path that this node lets every workload mount.
 */
export function checkProjectDirectory(deployment: AtHome): void {
  if (!hasHome(deployment)) return;
  requireClosedDirectory(deployment.project.folder, { ...deployment, root: rootAccess(deployment)! });
}

/**
 * Returns the host paths that the project's services will mount, and the ones that they mounted before.
 * Returns undefined unless root deploys on a node.
 */
export function hostMountsOf(
  { allowances }: { allowances: readonly { source: string }[] },
  { typedPaths = [], ...deployment }: AtHome & { typedPaths?: readonly (string | undefined)[] },
): HostMounts | undefined {
  const { project, known: { folders } } = deployment;
  if (rootAccess(deployment) === undefined) return undefined;
  const wanted = mountedPaths({ ...deployment, services: [] }).filter(({ path }) =>
    !typedPaths.includes(path)
  )
    .map((mount) => {
      const isInProject = project.ownsFolder && isWithin(mount.path, project.folder);
      return { ...mount, needsGrant: isInProject || allowances.some(({ source }) => source === mount.path) };
    });
  const isSameHome = folders?.home?.folder === project.folder &&
    folders.home.nodeId === deployment.known.nodeId;
  const deployed = (isSameHome ? folders.rootMounts : []).flatMap(({ mount }) => {
    const path = hostPathOf(mount!, folders!);
    return path === undefined ? [] : { path, isReadOnly: mount!.readOnly };
  });
  return { wanted, deployed };
}

/** Records the project directory on this node, and which paths its services can write. */
export async function recordProjectDirectory(deployment: AtHome): Promise<void> {
  await recordWritablePaths(deployment);
  if (hasHome(deployment)) await rootAccess(deployment)!.addProject(deployment.project.folder);
}

/**
 * Adds the host paths that services will be able to write to the node's write history. Does nothing unless
 * root runs the command on a node.
 */
export async function recordWritablePaths(deployment: AtHome): Promise<void> {
  const paths = mountedPaths(deployment).filter(({ isReadOnly }) => !isReadOnly).map(({ path }) => path);
  await rootAccess(deployment)?.recordWritable(paths);
}

/**
 * Returns the existing services with bind mounts that a deployment leaves unchanged. Orphans are not
 * considered, because only the agent knows whether they stay.
 */
function keptServices(
  { merge }: ComposeApplication["application"],
  { services, known }: Pick<AtHome, "services" | "known">,
): string[] {
  return known.folders!.rootMounts.map(({ service }) => service).filter((name) =>
    merge?.keepsExisting || merge?.inactiveServices.includes(name) ||
    (services.length > 0 && !services.includes(name))
  );
}

function hasHome(deployment: AtHome): boolean {
  const directory = deployment.project.application.home?.folder;
  return Boolean(directory) && mountedPaths(deployment).some(({ path }) => isWithin(path, directory!));
}

function describe({ folder, ownsFolder, sourcePaths, localMounts }: ComposeApplication): ProjectHome {
  if (!ownsFolder) return create(ProjectHomeSchema);
  const repositories = localMounts.map(({ path }) => `${path}/.git`).filter((path) => existsSync(path));
  const paths = [
    ...sourcePaths.flatMap(({ path, realPath }) => [path, realPath]),
    ...repositories.flatMap((path) => [path, realPath(path)]),
  ];
  return create(ProjectHomeSchema, {
    folder,
    fileId: fileIdOf(folder),
    readPaths: [...new Set(paths.map((path) => relative(folder, path)))].sort(),
  });
}
