import { Code, ConnectError } from "@connectrpc/connect";
import { RootAccess } from "../../../../agent/node/root_access.ts";
import { AppService } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { ImageService } from "../../../../proto/gen/hypercore/v1/image_pb.ts";
import { CoverService } from "../../../../proto/gen/hypercore/v1/cover_pb.ts";
import { VolumeService } from "../../../../proto/gen/hypercore/v1/volume_pb.ts";
import { reasonOf } from "../../../../runtime/lib/errors.ts";
import { findApplication } from "../../../client/names.ts";
import { CommandError } from "../../../exit.ts";
import { formatLines } from "../../../output/mod.ts";
import type { Undoing } from "../../apps/journal/undo.ts";
import type { Changes, Journal, StartedMigration } from "../../apps/deployment/changes.ts";
import { addDockerBlocks, removeDockerBlock } from "../../apps/docker_engine/docker_block.ts";
import { restoreProject } from "../../apps/docker_engine/containers.ts";
import { DockerEngine } from "../../apps/docker_engine/engine.ts";
import { selectedVolumes } from "./present.ts";

/**
 * Rolls back a migration: removes its applications, restarts Docker's containers on the old directories, and
 * sets the new volumes aside. Returns false, without rolling back, if clients may already have reached the
 * applications. Throws {@linkcode CommandError} if the agent cannot tell, or Docker does not respond.
 */
export async function returnToDocker(
  journal: Pick<Journal, "changes" | "save">,
  undoing: Undoing,
): Promise<boolean> {
  const { changes } = journal;
  // Remove the migrated applications from the cluster, last one first. No application's ports are opened
  // until the last one has rolled out. So if the last one cannot have served clients, none of them can have,
  // and the rollback is safe.
  for (const takeOver of changes.takeOvers.toReversed()) {
    const isGone = await discard(takeOver, { ...undoing, journal });
    if (isGone && !await hasServed(takeOver, undoing)) continue;
    await undoing.io.err(
      isGone
        ? `warning: "${takeOver.application}" has served clients and was then taken down, so Docker stays stopped; ` +
          'start it with "hypercore up", or migrate it back with "hypercore down --to-docker"\n'
        : `warning: "${takeOver.application}" is already serving clients and may have new data, so the migration is not rolled back\n`,
    );
    await addDockerBlocks(changes.covers, undoing.io);
    return false;
  }
  for (const { application, paths } of changes.covers.filter(({ paths }) => paths.length > 0)) {
    await new RootAccess(undoing.options.dataDir, application).putOldDirectoriesBack(paths);
  }
  await startProjects(changes, undoing);
  await cleanUp(changes, undoing);
  return true;
}

/**
 * Removes a migrated application if it exists. Returns false if the agent refuses because the application has
 * already served clients.
 */
async function discard(
  takeOver: StartedMigration,
  { api, journal }: Undoing & { journal: Pick<Journal, "save"> },
): Promise<boolean> {
  const { application } = takeOver;
  const action = `Cannot remove "${application}"`;
  const noteDiscarded = async () => {
    takeOver.isDiscarded = true;
    await journal.save().catch(() => {}); // Ignore a failure to save. At worst, a later rollback does not set the application's volumes aside.
  };
  // Before removing the application, record in the undo journal that it existed. If the removal is
  // interrupted, the next attempt may find no application, but must still set its volumes aside.
  if (await findApplication(api, application) !== undefined) await noteDiscarded();
  try {
    for await (
      const { event } of api.client(AppService).remove(
        { application, onlyIfWithheld: true },
        { timeoutMs: 0 },
      )
    ) {
      // The event "plan" means that the agent has begun to remove the application, which proves that it
      // existed. Record that in the undo journal now. The earlier check for the application can miss it, if
      // the agent stored it just after that check.
      if (event.case === "plan") await noteDiscarded();
      if (event.case === "outcome" && event.value.problem !== "") {
        throw new CommandError(`${action}: ${event.value.problem}`);
      }
    }
  } catch (error) {
    const { code } = ConnectError.from(error);
    if (code === Code.AlreadyExists) return false;
    if (code !== Code.NotFound) api.failure(action)(error);
  }
  return true;
}

/**
 * Reports whether a migrated application that no longer exists had served clients. Its absence alone does not
 * show that the migration was undone, because somebody may have taken it down after the migration succeeded.
 */
async function hasServed(
  { application, servedUntilMs }: StartedMigration,
  { api }: Undoing,
): Promise<boolean> {
  const { folders } = await api.client(AppService).getFolders({ application })
    .catch(api.failure(`Cannot tell whether "${application}" has served clients`));
  return Boolean(folders?.servedUntilMs) && folders!.servedUntilMs !== servedUntilMs;
}

async function startProjects({ stoppedProjects, covers }: Changes, { io }: Undoing): Promise<void> {
  const blocked = covers.filter(({ isRaised }) => isRaised);
  if (stoppedProjects.length + blocked.length === 0) return;
  const engine = DockerEngine.find(io);
  if (engine === undefined) throw new CommandError("the docker command is not in the PATH");
  await engine.info(); // Check that Docker responds, because after a boot it may start later than the agent.
  for (const { application } of blocked) await removeDockerBlock(application, engine);
  for (const project of stoppedProjects.toReversed()) {
    const problems = await restoreProject(project, { engine, io });
    const names = project.stages.flat().map(({ name }) => name).sort();
    await io.err(formatLines([
      ...problems.map((problem) => `warning: Cannot restart the project in Docker: ${problem}`),
      ...problems.length === 0 && names.length > 0 ? [`Docker runs ${names.join(", ")} again`] : [],
    ]));
  }
}

/**
 * Cleans up after a rollback so that the migration can be retried, and prints failures as warnings. The agent
 * itself deletes the incomplete volumes of an application that was never stored.
 */
async function cleanUp({ covers, takeOvers, images }: Changes, undoing: Undoing): Promise<void> {
  const { api, io } = undoing;
  const warn = (error: Error) => io.err(formatLines([`warning: ${error.message}`]));
  for (const { application } of covers.filter(({ paths }) => paths.length > 0)) {
    await api.client(CoverService).settle({ application }).catch(
      api.failure(`Cannot release the directories of "${application}"`),
    ).catch(warn);
  }
  for (const each of takeOvers.filter(({ isDiscarded }) => isDiscarded)) {
    await keepVolumes(each, undoing).catch((error) => {
      // If the agent has definitely refused to set the volumes aside, print a warning and continue. Rethrow
      // any other error, so that the undo journal is kept and this step is retried.
      if (ConnectError.from(error.cause).code !== Code.FailedPrecondition) throw error;
      return warn(error);
    });
  }
  for (const imageRef of new Set(images)) {
    await api.client(ImageService).removeImage({ imageRef })
      .catch(api.failure(`Cannot remove image "${imageRef}"`)).catch(warn);
  }
}

/**
 * Sets all of an application's volumes aside under other names when its migration is rolled back. They may
 * hold new data even though no client could reach the application, because a service can fetch and
 * acknowledge work on its own, for example from a queue.
 */
async function keepVolumes({ application, volumes }: StartedMigration, { api, io }: Undoing): Promise<void> {
  const fail = api.failure(`Cannot set aside the volumes of "${application}"`);
  const names = (await selectedVolumes(volumes, api).catch(fail)).map(({ name }) => name);
  if (names.length === 0) return;
  const warn = (text: string) => io.err(formatLines([`warning: ${text}`]));
  const kept: string[] = [];
  const stuck: string[] = [];
  let transient: unknown;
  for (const name of names) {
    try {
      const { keptAs } = await api.client(VolumeService).setAside({ name }, { timeoutMs: 0 })
        .catch(api.failure(`Cannot set aside volume "${name}"`));
      kept.push(keptAs);
    } catch (error) {
      stuck.push(name);
      if (ConnectError.from((error as Error).cause).code === Code.Unavailable) transient = error;
      await warn(`${reasonOf(error)}; export and remove ${name} before the next attempt`);
    }
  }
  await warn(
    `Docker does not have the data that "${application}" wrote during the migration. That data is kept in ${
      [...kept, ...stuck].join(", ")
    }; ` +
      '"hypercore volume export NAME" fetches a volume, and "hypercore volume remove NAME" deletes it',
  );
  if (stuck.length > 0) {
    await api.client(AppService).markOutdated({ application, volumes: stuck }).catch(fail);
  }
  // Throw so that this part of the rollback is retried. The error may be temporary, for example because the
  // agent has only just started.
  if (transient !== undefined) throw transient;
}
