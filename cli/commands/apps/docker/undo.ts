import { Code, ConnectError } from "@connectrpc/connect";
import { RootAccess } from "../../../../agent/node/root_access.ts";
import { AppService } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { ImageService } from "../../../../proto/gen/hypercore/v1/image_pb.ts";
import { PlaceService } from "../../../../proto/gen/hypercore/v1/place_pb.ts";
import { VolumeService } from "../../../../proto/gen/hypercore/v1/volume_pb.ts";
import { CommandError } from "../../../exit.ts";
import { formatLines } from "../../../output/mod.ts";
import type { Deployment } from "../deployment.ts";
import { pathsText } from "../folders/send_edits.ts";
import type { BegunTakeOver, Changes, Journal } from "../journal/changes.ts";
import { raiseBarriers } from "./barrier.ts";
import { restoreProject } from "./containers.ts";
import { DockerEngine } from "./engine.ts";
import { selectedVolumes } from "./present.ts";

/** The way to the agent and to Docker. */
export type Undoing = Pick<Deployment, "options" | "api" | "io">;

/**
 * Removes the applications of a move, starts Docker's containers again on their original folders, and then deletes the copies. Returns false if
 * clients can have reached them. Throws {@linkcode CommandError} if the agent cannot tell that, or Docker does not answer.
 */
export async function returnToDocker(
  journal: Pick<Journal, "changes" | "save">,
  undoing: Undoing,
): Promise<boolean> {
  const { changes } = journal;
  // The last one decides, because the others open with it.
  for (const takeOver of changes.takeOvers.toReversed()) {
    if (await discard(takeOver, { ...undoing, journal })) continue;
    await undoing.io.err(
      `warning: "${takeOver.application}" serves already and may have new data, so nothing returns to Docker\n`,
    );
    await raiseBarriers(changes.places, undoing.io);
    return false;
  }
  for (const { application, paths } of changes.places.filter(({ paths }) => paths.length > 0)) {
    const root = new RootAccess(undoing.options.dataDir, application);
    const takeOver = changes.takeOvers.find((each) => each.application === application);
    if (takeOver !== undefined) takeOver.covered ??= (await root.places()).filter(({ isPlaced }) => isPlaced);
    await journal.save().catch(() => {}); // a full disk must not keep Docker stopped
    await root.putOriginalsBack(paths);
  }
  await startProjects(changes, undoing);
  await deleteCopies(changes, undoing);
  return true;
}

/** Removes an application if it exists. Returns false if the agent refuses that, because it has served. */
async function discard(
  takeOver: BegunTakeOver,
  { api, journal }: Undoing & { journal: Pick<Journal, "save"> },
): Promise<boolean> {
  const { application } = takeOver, action = `Cannot remove "${application}"`;
  try {
    for await (
      const { event } of api.client(AppService).remove({ application, onlyIfWithheld: true }, {
        timeoutMs: 0,
      })
    ) {
      if (event.case === "plan") {
        takeOver.isDiscarded = true;
        await journal.save().catch(() => {}); // at worst, its volumes stay
      }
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

async function startProjects({ stoppedProjects }: Changes, { io }: Undoing): Promise<void> {
  if (stoppedProjects.length === 0) return;
  const engine = DockerEngine.find(io);
  if (engine === undefined) throw new CommandError("there is no program docker in the PATH");
  await engine.info(); // after a boot, Docker may start later than the agent
  for (const project of stoppedProjects.toReversed()) {
    const problems = await restoreProject(project, { engine, io });
    const names = project.stages.flat().map(({ name }) => name).sort();
    await io.err(formatLines([
      ...problems.map((problem) => `warning: Cannot bring Docker's project back: ${problem}`),
      ...problems.length === 0 && names.length > 0 ? [`Docker runs ${names.join(", ")} again`] : [],
    ]));
  }
}

/** Reports what it cannot delete. The copies for an application that was never stored are incomplete, and the agent deletes those. */
async function deleteCopies({ places, takeOvers, images }: Changes, undoing: Undoing): Promise<void> {
  const { api, io } = undoing, warn = (error: Error) => io.err(formatLines([`warning: ${error.message}`]));
  for (const { application } of places.filter(({ paths }) => paths.length > 0)) {
    await api.client(PlaceService).settle({ application }).catch(
      api.failure(`Cannot release the folders of "${application}"`),
    ).catch(warn);
  }
  const isExposed = takeOvers.some((each) => each.isExposed && each.isDiscarded);
  for (const each of takeOvers.filter(({ isDiscarded }) => isDiscarded)) {
    await deleteVolumes({ ...each, isExposed }, undoing).catch(warn);
  }
  for (const imageRef of new Set(images)) {
    await api.client(ImageService).removeImage({ imageRef })
      .catch(api.failure(`Cannot remove image "${imageRef}"`)).catch(warn);
  }
}

/** Keeps those volumes, as outdated ones, to which a client or a program of the machine may have written. */
async function deleteVolumes(takeOver: BegunTakeOver, { options, api, io }: Undoing): Promise<void> {
  const { application, isExposed, covered = [], filledAtMs } = takeOver;
  const fail = api.failure(`Cannot remove the volumes of "${application}"`);
  const names = (await selectedVolumes(takeOver.volumes, api).catch(fail)).map(({ name }) => name);
  const root = new RootAccess(options.dataDir, application);
  const kept = new Map(isExposed ? names.map((name) => [name, "anything that clients wrote"]) : []);
  for (const folder of covered.filter(({ volume }) => names.includes(volume))) {
    const files = await root.changedFiles(folder, filledAtMs).catch(() => undefined);
    if (files?.length === 0) continue;
    const text = `what was written to ${folder.path}${files ? ` (such as ${pathsText(files)})` : ""}`;
    kept.set(folder.volume, [kept.get(folder.volume) ?? [], text].flat().join(" and "));
  }
  await io.err(
    formatLines(
      Array.from(
        kept,
        ([name, text]) =>
          `warning: only the volume ${name} has ${text} during the move; "hypercore volume export ${name}" fetches it, ` +
          `and "hypercore volume remove ${name}" deletes it, which the next attempt needs`,
      ),
    ),
  );
  for (const name of names.filter((each) => !kept.has(each))) {
    await api.client(VolumeService).remove({ name }, { timeoutMs: 0 }).catch(fail);
  }
  if (kept.size > 0) {
    await api.client(AppService).markOutdated({ application, volumes: [...kept.keys()] }).catch(fail);
  }
}
