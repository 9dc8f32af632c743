/**
 * Leaves the live files of converted folders at their old paths. choice.ts decides which. The command only stores root's consent on the
 * node and reports the result: the agent makes the mounts. ending.ts is `--no-in-place`. See docs/explanations/compose.md.
 */

import type { RootAccess } from "../../../../agent/node/root_access.ts";
import { lateChangesText } from "../../../../agent/spec/home_text.ts";
import { isWithin } from "../../../../agent/spec/mounts.ts";
import type { VolumePart } from "../../../../agent/spec/volume_parts.ts";
import { PlaceService, type PlaceStatus } from "../../../../proto/gen/hypercore/v1/place_pb.ts";
import { VolumeService } from "../../../../proto/gen/hypercore/v1/volume_pb.ts";
import { sleep } from "../../../../runtime/lib/async.ts";
import { connectApi } from "../../../client/mod.ts";
import { findApplication } from "../../../client/names.ts";
import { statOf } from "../../../compose/local_files.ts";
import type { ComposeApplication, FolderInPlace } from "../../../compose/types.ts";
import { CommandError } from "../../../exit.ts";
import { untilInterrupted } from "../../../interrupt.ts";
import { formatLines, printable } from "../../../output/mod.ts";
import { isIncomplete } from "../copy_record.ts";
import type { Deployment, DeployTask } from "../deployment.ts";
import { DockerEngine } from "../docker/engine.ts";
import { knownFolders } from "../node_folders/known_folders.ts";
import type { Surveyor } from "../node_folders/survey.ts";
import { rootAccess } from "../mounts/root.ts";
import type { Paragraph } from "../question.ts";
import { type Candidate, presentPart } from "./candidates.ts";
import { type Choice, chooseSharedVolumes } from "./choice.ts";
import { planEnding } from "./ending.ts";
import { createSharedParent } from "./shared_volumes.ts";

/** Time for which the command waits until volumes come from other nodes, milliseconds. They also come afterwards. */
const ARRIVAL_MS = 60_000;
const POLL_MS = 500;

/** A choice, and those of its folders whose volumes have data already. */
type Plan = Choice & { older: readonly Candidate[] };

/** Returns the tasks that carry out a choice, or `--no-in-place`. The mounts must have their final volumes. */
export async function planInPlace(choice: Choice, { root, ...deployment }: Surveyor): Promise<DeployTask[]> {
  const { project, options } = deployment;
  const { declined } = choice;
  if (options.inPlace === false) return await planEnding({ ...deployment, root });
  if (root === undefined) return [];
  const chosen = [...choice.chosen, ...await chooseSharedVolumes({ ...deployment, root })];
  if (chosen.length + declined.length === 0 && !options.inPlace) return [];
  for (const local of project.application.sources!.localMounts) {
    local.isInPlace = chosen.some(({ realPath }) => realPath === local.location!.path);
    if (local.isInPlace) local.location!.node = choice.node;
  }
  const older = await withData(chosen, deployment);
  return [new Placing({ ...choice, chosen, older }, { ...deployment, root })];
}

/**
 * Returns the tasks that withdraw an interrupted command's consent for volumes that are now `copied` anew. Otherwise the agent would cover
 * a folder that this plan leaves alone, and fetch its volume from another node. They must precede those of {@linkcode planInPlace}.
 */
export async function planWithdrawal(
  copied: readonly VolumePart[],
  { root }: Surveyor,
): Promise<DeployTask[]> {
  if (root === undefined) return [];
  return (await root.places())
    .filter(({ isPlaced, volume }) => !isPlaced && copied.some((each) => each.volume === volume))
    .map(({ path }) => ({ accept: () => root.endPlace(path) }));
}

/** Reads a project. If an interrupted command has left folders for the agent to cover, lets it do that, and reads the project again. */
export async function readSettled(
  read: () => Promise<ComposeApplication>,
  { options, io }: Pick<Deployment, "options" | "io">,
): Promise<ComposeApplication> {
  const project = await read();
  const application = project.application.name;
  const places = await rootAccess({ project, options, io })?.places() ?? [];
  if (places.length <= project.inPlace.filter((each) => each.application === application).length) {
    return project;
  }
  const api = connectApi(options, io);
  await api.client(PlaceService).settle({ application }, { timeoutMs: 0 }).catch(
    api.failure(`Cannot deploy "${application}"`),
  );
  return await read();
}

/** Returns a handler that adds the way out to the error of a build whose context has a folder that is away. */
export function buildFailure({ project, known }: Deployment): (error: Error) => never {
  const away = known.home?.folders.find(({ folder, absence }) =>
    absence !== "" && project.inPlace.some(({ path }) => path === folder!.path) &&
    project.builds.some((each) => isWithin(folder!.path, each.arguments.at(-1)!))
  );
  return (error) => {
    if (away) {
      error.message += `; no build can read ${
        printable(away.folder!.path)
      } while its files are away, and --no-build keeps the present images`;
    }
    throw error;
  };
}

/** Returns the folders whose volumes an earlier deployment has filled. */
async function withData(folders: readonly Candidate[], deployment: Deployment): Promise<Candidate[]> {
  const { api, action } = deployment;
  const { volumes } = await api.client(VolumeService).list({}).catch(api.failure(action));
  const filled = volumes.filter(({ name, node }) => node !== "" && !isIncomplete(name, deployment));
  return folders.filter((each) => filled.some(({ name }) => name === presentPart(each)!.volume));
}

/** Asks for root's consent, stores it, and waits until the paths have the live files. */
class Placing implements DeployTask {
  readonly paragraph: Paragraph;
  readonly inPlace: FolderInPlace[];
  readonly json: { inPlace: string[] };
  readonly #chosen: readonly Candidate[];
  readonly #older: readonly Candidate[];
  readonly #deployment: Deployment & { root: RootAccess };
  readonly #begunAtMs = Date.now();
  #withdraw: (() => Promise<void>) | undefined;

  constructor(choice: Plan, deployment: Deployment & { root: RootAccess }) {
    const application = deployment.project.application.name;
    this.#chosen = choice.chosen;
    this.#older = choice.older;
    this.#deployment = deployment;
    this.paragraph = paragraphOf(choice, deployment);
    this.inPlace = choice.chosen.map(({ realPath: path }) => ({ path, application }));
    this.json = { inPlace: this.inPlace.map(({ path }) => path) };
  }

  /** Stores the consent for new volumes, so that the agent covers their folders even if this command dies. */
  async accept(): Promise<void> {
    for (const { path, sharedVolume } of this.#chosen) if (sharedVolume) await createSharedParent(path);
    const fresh = this.#chosen.filter((each) => !this.#older.includes(each));
    if (fresh.length === 0) return;
    const { project, root, api, action } = this.#deployment;
    this.#withdraw = await root.allowInPlace(this.#foldersOf(fresh));
    // The agent publishes the consent, so that the first workloads get the setuid filter on every node.
    await api.client(PlaceService).settle({ application: project.application.name }, { timeoutMs: 0 }).catch(
      api.failure(action),
    );
  }

  /** Stores it for the volumes that served before. The agent covers those at once, which had to wait until their edits were sent. */
  async rolledOut(): Promise<void> {
    const { root, options, io } = this.#deployment;
    this.#withdraw = undefined;
    await root.allowInPlace(this.#foldersOf(this.#chosen), { isAsked: options.inPlace });
    const places = await this.#settle();
    await io.err(formatLines(reportOf(places)));
    if (places.length === 0 && options.inPlace) {
      await io.err("note: --in-place has found no folder to put in place\n");
    }
    const failed = places.find(({ problem }) => problem !== "");
    if (failed === undefined) return this.#readOriginals(places);
    throw new CommandError(printable(
      `Cannot show the live files at ${failed.path}: ${failed.problem}; the agent keeps trying until "hypercore up --no-in-place"`,
      Infinity,
    ));
  }

  /** Tells what was written to the originals after their copy. */
  async finish(): Promise<void> {
    const { project: { application: { name: application } }, api, io } = this.#deployment;
    using interrupt = untilInterrupted(io);
    const { places } = await api.client(PlaceService).settle(
      { application, awaitsInspection: true },
      interrupt.callOptions,
    )
      .catch(api.failure(`Cannot inspect the folders of "${application}"`, interrupt));
    const changed = places.filter(({ path, lateChanges }) =>
      lateChanges.length > 0 && this.json.inPlace.includes(path)
    );
    await io.err(formatLines(changed.map((each) => `warning: ${lateChangesText(each)}`)));
  }

  /** Keeps the consent if the services get the volumes all the same, as after ctrl-c: the originals would be left as stale ones. */
  async undo(): Promise<void> {
    if (this.#withdraw === undefined || await this.#mayBeUsed().catch(() => true)) return;
    await this.#withdraw();
  }

  async #mayBeUsed(): Promise<boolean> {
    const { project, api } = this.#deployment;
    const state = await findApplication(api, project.application.name);
    if (state === undefined) return false;
    const { volumes = [], parts = [] } = (await knownFolders(project, this.#deployment)).folders ?? {};
    const kept = (state.status === "rolling out" ? parts : volumes).map(({ volume }) => volume);
    return this.#chosen.some((each) =>
      !this.#older.includes(each) && kept.includes(presentPart(each)!.volume)
    );
  }

  #foldersOf(candidates: readonly Candidate[]) {
    return candidates.map((each) => ({
      path: each.realPath,
      ...presentPart(each)!,
      sentAtMs: each.isOfProject ? this.#begunAtMs : undefined,
    }));
  }

  /** Returns the places that this command has asked for, once none is on its way here. */
  async #settle(): Promise<PlaceStatus[]> {
    const { project: { application: { name: application } }, options, api, io } = this.#deployment;
    using interrupt = untilInterrupted(io);
    const fail = api.failure(`Cannot wait for the folders of "${application}"`, interrupt);
    for (let waitedMs = 0;; waitedMs += POLL_MS) {
      const all = await api.client(PlaceService).settle({ application }, interrupt.callOptions).catch(fail);
      const places = all.places.filter(({ path }) => options.inPlace || this.json.inPlace.includes(path));
      const isComing = places.some(({ state }) => state === "away");
      if (!isComing || waitedMs >= ARRIVAL_MS) return places;
      if (waitedMs === 0) await io.err("waiting for the data to come to this node\n");
      await sleep(POLL_MS, interrupt.signal).catch(fail);
    }
  }

  /** Lets the steps that summarize what was copied read that, and not what the services have made of it since. */
  #readOriginals(places: readonly PlaceStatus[]): void {
    for (const seed of this.#deployment.project.seeds) {
      const real = this.#chosen.find(({ path }) => path === seed.folder)?.realPath;
      seed.folder = places.find(({ path }) => path === real)?.original || seed.folder;
    }
  }
}

function reportOf(places: readonly PlaceStatus[]): string[] {
  const states = places.filter(({ problem }) => problem === "").map(({ path, state, original }) => {
    if (state === "pending") return `note: ${path} gets the live files once a service has mounted it`;
    const status = state === "live"
      ? `${path} has the live files`
      : `warning: every access to ${path} fails until its data has come to this node`;
    return status + (original && `; the original is at ${original}`);
  });
  const warnings = new Set(places.flatMap(({ warning }) => warning.split("\n").filter(Boolean)));
  return [...states, ...Array.from(warnings, (text) => `warning: ${text}`)];
}

function paragraphOf({ chosen, declined, older }: Plan, { project, io }: Deployment): Paragraph {
  const left = declined.map(({ path, obstacle }) => `= does not keep the live files at ${path}: ${obstacle}`);
  if (chosen.length === 0) return { text: formatLines(left), needsConsent: false };
  const unsent = older.filter(({ path, isOfProject }) => !isOfProject && statOf(path));
  const lines = [
    ...chosen.map(({ path, realPath, sharedVolume }) =>
      sharedVolume
        ? `! shows the volume ${sharedVolume} to other applications at ${path}`
        : `! keeps the live files at ${path}${
          realPath === path ? "" : ` -> ${realPath}`
        }, and sets the original aside`
    ),
    ...unsent.map(({ path }) =>
      `    what was changed in ${path} since it was copied stays in the original only`
    ),
    `    ${project.application.name} and its API tokens can write there, and "rm -r" there deletes live data`,
    `    it is a mount, which "rsync -x" and "--one-file-system" skip; while another node has the data, every access fails`,
    ...older.length > 0 ? ["    its services restart once"] : [],
    ...DockerEngine.find(io) === undefined ? [] : [
      `    placeholders in Docker make "docker compose up" fail if it would write there, lest a second database start`,
      `    on some kernels, Docker cannot mount it at all; "hypercore node allow docker-mounts" lifts that`,
    ],
  ];
  return {
    text: formatLines([...lines, ...left]),
    needsConsent: true,
    alternative: "--no-in-place mounts nothing on this machine",
  };
}
