/**
 * What a migration has left in Docker: the project's stopped containers, its volumes with the data from
 * before the migration, and the placeholders that block it. The containers and volumes are deleted only if
 * Docker has provably not used them since the migration.
 *
 * @module
 */
import { volumeSize } from "../../../../agent/node/root_access.ts";
import { isWithin } from "../../../../agent/spec/mounts.ts";
import type { DockerRemains } from "../../../../proto/gen/hypercore/v1/inventory_pb.ts";
import { helperEnvironment, runCommand } from "../../../../runtime/lib/command.ts";
import { isBlocked, removeDockerBlock } from "../docker_engine/docker_block.ts";
import type { DockerContainer, DockerEngine, DockerState, DockerVolume } from "../docker_engine/engine.ts";
import { isAnonymous, isOfApplication, labelOf, nameOf } from "../docker_engine/project.ts";
import { normalizedName } from "../../../compose/project_name.ts";

/** What remains of an application's project in this machine's Docker. */
export interface DockerLeftovers {
  /**
   * Whether placeholder containers and networks keep Docker from starting the project. A purge always deletes
   * them.
   */
  isBlocked: boolean;
  /** The containers and volumes to delete. */
  containers: { id: string; name: string }[];
  volumes: { name: string; sizeBytes: number }[];
  /**
   * The Docker containers and volumes that the purge does not delete, such as `volume site_data`, each with
   * the reason.
   */
  kept: { what: string; reason: string }[];
}

const NOT_MIGRATED = "it was not part of a migration from Docker on this node";
const USED_SINCE = "Docker may have run the project since the migration";

/**
 * Divides the project's Docker containers and volumes into those to delete and those to keep. `migration` is
 * set only if the migration took place on this node.
 */
export async function findDockerLeftovers(
  application: string,
  { state, hasDockerBlock, migration }: {
    state: DockerState;
    hasDockerBlock: boolean;
    migration?: DockerRemains;
  },
): Promise<DockerLeftovers> {
  const containers = state.containers.filter((each) => isOfApplication(each, application));
  const leftovers: DockerLeftovers = {
    isBlocked: hasDockerBlock,
    containers: [],
    volumes: [],
    kept: [],
  };
  const hasRun = ({ State }: DockerContainer) =>
    State.Running || Date.parse(State.StartedAt) > migration!.migratedAtMs;
  const projectReason = migration === undefined
    ? NOT_MIGRATED
    : migration.isMigratedBack || !hasDockerBlock || containers.some(hasRun)
    ? USED_SINCE
    : undefined;
  const deleted = containers.filter((each) => projectReason === undefined && isBlocked(each));
  for (const container of containers) {
    const name = nameOf(container);
    if (deleted.includes(container)) leftovers.containers.push({ id: container.Id, name });
    else leftovers.kept.push({ what: `container ${name}`, reason: projectReason ?? NOT_MIGRATED });
  }
  // Delete a Docker volume only if Docker's own state ties it to the project. The cluster's list of migrated
  // volumes is not enough, because any client with an API token can add names to that list.
  const isOfProject = (volume: DockerVolume) =>
    normalizedName(labelOf(volume, "project") ?? "") === application ||
    ((isAnonymous(volume) || migration?.copiedVolumes.includes(volume.Name)) &&
      containers.some(({ Mounts }) => Mounts.some(({ Name }) => Name === volume.Name)));
  for (const volume of state.volumes.filter(isOfProject)) {
    const reason = projectReason ??
      await reasonToKeep(volume, { migration: migration!, deleted, all: state.containers });
    if (reason !== undefined) leftovers.kept.push({ what: `volume ${volume.Name}`, reason });
    else leftovers.volumes.push({ name: volume.Name, sizeBytes: await volumeSize(volume.Mountpoint) });
  }
  return leftovers;
}

/**
 * Returns the names of the Docker containers that mount a path inside `directory`. Ignores stopped containers
 * of the application's own Compose project.
 */
export function containersUsing(
  directory: string,
  { application, containers }: { application: string; containers: readonly DockerContainer[] },
): string[] {
  return containers.filter((each) => each.State.Running || !isOfApplication(each, application))
    .filter(({ Mounts }) => Mounts.some(({ Source }) => Source && isWithin(Source, directory)))
    .map(nameOf);
}

/**
 * Deletes the result of {@linkcode findDockerLeftovers}. The placeholders that keep Docker from starting the
 * project are removed last, because they are the evidence that Docker has not run it since the migration.
 */
export async function deleteDockerLeftovers(
  application: string,
  { engine, leftovers: { containers, volumes } }: { engine: DockerEngine; leftovers: DockerLeftovers },
): Promise<void> {
  if (containers.length > 0) await engine.change(["rm", "--", ...containers.map(({ id }) => id)]);
  if (volumes.length > 0) await engine.change(["volume", "rm", "--", ...volumes.map(({ name }) => name)]);
  await removeDockerBlock(application, engine);
}

/**
 * Returns why a Docker volume of a project that was migrated to the cluster must be kept, or undefined if it
 * can be deleted. `deleted` are the containers that will be deleted.
 */
async function reasonToKeep(
  volume: DockerVolume,
  { migration, deleted, all }: {
    migration: DockerRemains;
    deleted: readonly DockerContainer[];
    all: readonly DockerContainer[];
  },
): Promise<string | undefined> {
  const users = all.filter(({ Mounts }) => Mounts.some(({ Name }) => Name === volume.Name));
  const stranger = users.find((each) => !deleted.includes(each));
  if (stranger !== undefined) return `the container ${nameOf(stranger)} uses it`;
  if (migration.sharedVolumes.includes(volume.Name)) return "it is external, or another project has used it";
  if (users.length === 0 && !migration.copiedVolumes.includes(volume.Name)) return NOT_MIGRATED;
  if (volume.Driver !== "local" || Object.keys(volume.Options ?? {}).length > 0) {
    return "its data is not in Docker's own directory";
  }
  // Also check whether the volume's files have changed. `docker run --rm` can write to the volume although
  // the project is blocked, and leaves no container behind.
  return await mayHaveChanged(volume.Mountpoint, migration.migratedAtMs)
    ? "its files may have changed since the migration"
    : undefined;
}

/**
 * Whether any file in a directory has changed since `sinceMs`, in milliseconds since the epoch. Also true if
 * that cannot be determined.
 */
async function mayHaveChanged(directory: string, sinceMs: number): Promise<boolean> {
  const { code, stdout } = await runCommand({
    program: "find",
    args: [directory, "-newerct", `@${sinceMs / 1000}`, "-print", "-quit"],
    env: helperEnvironment(),
    timeoutMs: Infinity,
  });
  return code !== 0 || stdout !== "";
}
