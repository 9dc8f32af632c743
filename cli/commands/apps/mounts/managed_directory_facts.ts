/**
 * Gathers the facts, from the cluster and this machine, that decide which of a project's directories can
 * become managed directories. Changes nothing.
 */

import { posix } from "node:path";
import { hasEnded } from "../../../../agent/cluster/core/instances.ts";
import { commonDirectory, overlaps } from "../../../../agent/spec/directories.ts";
import { isWithin } from "../../../../agent/spec/mounts.ts";
import { owningApplication } from "../../../../agent/spec/replica_name.ts";
import { belongsToNode } from "../../../../agent/spec/host/system_paths.ts";
import { ClusterService } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { realPath } from "../../../compose/external_access.ts";
import type { Deployment } from "../deployment/deployment.ts";
import { isProtected, type Protection } from "../deployment/protection.ts";
import { bindsOf } from "./binds.ts";
import { mayBeHere } from "./facts.ts";
import { mountsOfOthers } from "./shared_volumes.ts";
import { excludedDirectories, includedDirectories } from "./exclusions.ts";
import { directoriesAround, type ForeignPath, type ManagedDirectoryFacts } from "./directories_to_manage.ts";
import { rootAccess } from "../deployment/root.ts";
import { nodeGrants } from "../../../../agent/spec/host/host_privileges.ts";

/**
 * Matches general-purpose directories, such as /srv or a home directory, that hold the files of many
 * programs.
 */
const COMMON_DIRECTORY =
  /^\/(srv|opt|mnt|media|home|usr\/local|(root|home\/[^/]+)(\/\.(ssh|gnupg|config|cache|local|local\/share))?)$/;

/** A deployment, plus the extra inputs needed to choose its managed directories. */
export interface ManagedDirectoryRequest extends Deployment {
  readonly wanted: Protection;
  /** Returns the paths that Docker's other projects and containers use on this machine. */
  readonly pathsInDocker: () => Promise<ForeignPath[]>;
}

/** A host path that a workload mounts on the node that the CLI is connected to. */
export interface UsedPath extends ForeignPath {
  readonly application: string | undefined;
  /** The workload's service. Undefined if the workload is not a service replica. */
  readonly service: string | undefined;
}

/**
 * Returns the facts that decide whether these local paths become managed directories. Throws `UsageError` for
 * flags that cannot be applied.
 */
export async function managedDirectoryFacts(
  paths: readonly string[],
  request: ManagedDirectoryRequest,
): Promise<ManagedDirectoryFacts> {
  const { project: { folder: projectDirectory, application: { name, services } }, known, wanted } = request;
  const asking = services.filter((each) => isProtected(each, wanted));
  const facts: ManagedDirectoryFacts = {
    projectDirectory,
    isProject: !isCommon(projectDirectory, request),
    protectedServices: asking.map(({ name }) => name),
    managed: known.folders?.volumes.map(({ path }) => path) ?? [],
    excluded: excludedDirectories(request),
    included: includedDirectories(request),
    foreign: [],
    obstacles: new Map(),
  };
  const open = paths.filter((path) =>
    !belongsToNode(path) && commonDirectory([path], facts.managed) === undefined
  );
  if (asking.length === 0 || open.length === 0) return facts;
  const obstacles = new Map<string, string>();
  for (
    const directory of new Set([
      ...open.flatMap((path) => directoriesAround(path, projectDirectory)),
      ...facts.included,
    ])
  ) {
    const blocker = await machineBlocker(directory, request);
    if (blocker !== undefined) obstacles.set(directory, blocker);
  }
  // Do not convert the project directory to a volume if a service mounts a path of another application. That
  // service cannot leave this node, so every service that shared the new volume with it would be stuck here
  // too.
  const shared = [
    ...paths.filter((path) =>
      known.shared.some((each) => each.node === known.node && overlaps(each.path, path))
    ),
    ...mountsOfOthers(request).map(({ shared }) => shared.path),
  ];
  if (shared.length > 0) obstacles.set(projectDirectory, `it mounts ${shared[0]} of another application`);
  for (const directory of open.flatMap((path) => directoriesAround(path, projectDirectory))) {
    const needy = !open.some((path) => isWithin(directory, path)) && needyNeighbor(directory, request);
    if (needy) obstacles.set(directory, `${needy} needs devices or privileges that other nodes may lack`);
  }
  const remote = bindsOf(services).filter((bind) =>
    !mayBeHere(bind, known) && !paths.includes(realPath(bind.path))
  )
    .map(({ path, service }) => ({ path, owner: `${service.name} on another node` }));
  const ofOthers = (await usedPaths(request)).filter(({ application }) => application !== name);
  return { ...facts, obstacles, foreign: [...ofOthers, ...remote, ...await request.pathsInDocker()] };
}

/** Returns the bind mounts of all workloads on the connected node, including stopped workloads. */
export async function usedPaths({ known, api, action }: Deployment): Promise<UsedPath[]> {
  const { states } = await api.client(ClusterService).list({}).catch(api.failure(action));
  const workloads = states.filter(({ node }) => node?.id === known.nodeId).flatMap(({ workloads }) =>
    workloads
  );
  return workloads.flatMap((workload) => {
    const request = workload.sourceRequest;
    if (request === undefined || hasEnded(workload)) return [];
    const application = owningApplication(request);
    const service = request.replica?.service;
    const owner = service ? `${application}/${service}` : `the workload ${request.name || workload.id}`;
    return request.mounts.filter(({ type }) => type === "bind")
      .map(({ source }) => ({ path: realPath(posix.resolve("/", source)), owner, application, service }));
  });
}

/**
 * Returns the name of a service that mounts a path in `directory` and needs devices or privileges, but only
 * if an ordinary service mounts a path there too. If the directory became one volume, both services could
 * fail over only to a node that offers those devices or privileges.
 */
function needyNeighbor(directory: string, { project, known }: Deployment): string | undefined {
  const users = bindsOf(project.application.services).filter(({ path }) =>
    isWithin(realPath(path), directory)
  );
  const needy = users.filter(({ service }) => nodeGrants(service.template).length > 0);
  return known.isOnlyNode || needy.length === users.length ? undefined : needy.at(0)?.service.name;
}

async function machineBlocker(directory: string, deployment: Deployment): Promise<string | undefined> {
  const { known } = deployment;
  const shared = known.shared.find(({ node, path }) => node === known.node && overlaps(path, directory));
  if (shared !== undefined) return `${shared.path} is a managed directory of ${shared.application}`;
  if (isCommon(directory, deployment)) return "it is a home directory or system directory";
  return await rootAccess(deployment)!.managedDirectoryBlocker(directory);
}

function isCommon(directory: string, { project, io }: Deployment): boolean {
  if (directory === project.folder && !project.ownsFolder) return true;
  return COMMON_DIRECTORY.test(directory) || belongsToNode(directory) ||
    [io.env("HOME"), project.userHome].includes(directory);
}
