/**
 * The part of an application that only root on a node can see and delete: the mounts of its managed directories, its old directories,
 * and what is left in Docker.
 *
 * @module
 */
import {
  deleteOldDirectory,
  type ManagedDirectory,
  RootAccess,
  volumeSize,
} from "../../../../agent/node/root_access.ts";
import { isWithin } from "../../../../agent/spec/mounts.ts";
import { ClusterService } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { CoverService } from "../../../../proto/gen/hypercore/v1/cover_pb.ts";
import type { Inventory } from "../../../../proto/gen/hypercore/v1/inventory_pb.ts";
import { reasonOf } from "../../../../runtime/lib/errors.ts";
import type { Api } from "../../../client/mod.ts";
import type { Io } from "../../../io.ts";
import type { ClientOptions } from "../../../options/mod.ts";
import { hasDockerBlock } from "../docker_engine/docker_block.ts";
import { type DockerContainer, DockerEngine, storedContainers } from "../docker_engine/engine.ts";
import {
  containersUsing,
  deleteDockerLeftovers,
  type DockerLeftovers,
  findDockerLeftovers,
} from "./docker_leftovers.ts";

/** A run of `remove --purge`. */
export interface PurgeCommand {
  application: string;
  /** Prefix of error messages. */
  action: string;
  api: Api;
  options: ClientOptions;
  io: Io;
}

/** The data of an application that is on this machine. */
export interface LocalData {
  /**
   * The application's managed directories on this machine, even if it is a former home node. Each lists the
   * Docker containers that depend on it.
   */
  mounts: (ManagedDirectory & { containers: string[] })[];
  /**
   * The directories that were set aside when their paths were converted to volumes (managed directories).
   * `isMounted` is set if a workload or Docker container bind-mounts one.
   */
  oldDirectories: { path: string; sizeBytes: number; isMounted: boolean }[];
  /** What remains of the project in Docker. Absent if Docker is not installed or does not respond. */
  docker?: DockerLeftovers;
  /** Why Docker does not respond. */
  dockerProblem?: string;
}

/**
 * Finds the application's data on this machine. The caller must be root on the node that the CLI is connected
 * to.
 */
export async function findLocalData(inventory: Inventory, command: PurgeCommand): Promise<LocalData> {
  const { application, options, io } = command;
  const root = new RootAccess(options.dataDir, application);
  const { containers = await storedContainers(io), ...inDocker } = await searchDocker(inventory, command);
  const mounts = (await root.managedDirectories()).map((managed) => ({
    ...managed,
    containers: containersUsing(managed.movedTo ?? managed.path, { application, containers }),
  }));
  const paths = await root.oldDirectories(inventory.convertedPaths.map(({ path }) => path));
  const sources = [
    ...paths.length > 0 ? await bindSources(command) : [],
    ...containers.flatMap(({ Mounts }) => Mounts).map(({ Source }) => Source ?? ""),
  ];
  const oldDirectories: LocalData["oldDirectories"] = [];
  for (const path of paths) {
    const isMounted = sources.some((source) => isWithin(source, path));
    oldDirectories.push({ path, sizeBytes: await volumeSize(path), isMounted });
  }
  return { mounts, oldDirectories, ...inDocker };
}

/**
 * Queries Docker for the project's leftovers. `containers` lists the containers of all projects, and is
 * absent if Docker does not respond.
 */
async function searchDocker(
  { calledNode, docker }: Inventory,
  { application, io }: PurgeCommand,
): Promise<Pick<LocalData, "docker" | "dockerProblem"> & { containers?: readonly DockerContainer[] }> {
  const engine = DockerEngine.find(io);
  if (engine === undefined) return {};
  const migration = docker?.node?.id === calledNode!.id ? docker : undefined;
  try {
    const facts = {
      state: await engine.state(),
      hasDockerBlock: await hasDockerBlock(application, io),
      migration,
    };
    return { docker: await findDockerLeftovers(application, facts), containers: facts.state.containers };
  } catch (error) {
    return { dockerProblem: reasonOf(error) };
  }
}

/** Deletes old directories and Docker's leftovers, and releases managed directories. Returns a sentence for each step that has failed. */
export async function deleteLocalData(
  { mounts, oldDirectories, docker }: LocalData,
  { application, action, api, options, io }: PurgeCommand,
): Promise<string[]> {
  const problems: string[] = [];
  const attempt = (step: Promise<void>) => step.catch((error) => void problems.push(reasonOf(error)));
  if (docker !== undefined) {
    await attempt(deleteDockerLeftovers(application, { engine: DockerEngine.find(io)!, leftovers: docker }));
  }
  for (const { path } of oldDirectories) await attempt(deleteOldDirectory(path, options));
  if (mounts.length === 0) return problems;
  // If this process's working directory is inside a managed directory that is about to be removed, leave it
  // first. A process whose working directory is gone cannot start programs.
  if (mounts.some(({ path, movedTo }) => isWithin(Deno.cwd(), movedTo ?? path))) Deno.chdir("/");
  const root = new RootAccess(options.dataDir, application);
  for (const { path } of mounts) await attempt(root.endManagedDirectory(path));
  await api.client(CoverService).settle({ application }).catch(api.failure(action));
  return problems;
}

/** Returns the sources of the bind mounts of all workloads. */
async function bindSources({ action, api }: PurgeCommand): Promise<string[]> {
  const { states } = await api.client(ClusterService).list({}).catch(api.failure(action));
  const requests = states.flatMap(({ workloads }) => workloads).flatMap(({ sourceRequest }) =>
    sourceRequest ?? []
  );
  return requests.flatMap(({ mounts }) => mounts).map(({ source }) => source);
}
