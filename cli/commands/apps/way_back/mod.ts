/**
 * `down --to-docker`: makes plain folders of covered folders and filled volumes (folders.ts), and writes named volumes to Docker's
 * (docker_project.ts). Real paths stay as they are. No path changes until all copies are complete, and the cluster has noted that its volumes
 * are outdated. From then on, a repetition only installs the copies that are left. If the command dies or fails, its guard starts the
 * application again, or, once that is removed, completes the way back (completion.ts). See docs/guides/moving-in.md.
 */

import { ConnectError } from "@connectrpc/connect";
import type { Destination, PlainCopy } from "../../../../agent/node/root_access.ts";
import { onNode } from "../../../../agent/scheduling/apps/core/global_services.ts";
import { originalText } from "../../../../agent/spec/home/home_text.ts";
import { requestedVolumes } from "../../../../agent/spec/mounts.ts";
import { ClusterService } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { AppService } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { ClusterAdminService } from "../../../../proto/gen/hypercore/v1/cluster_pb.ts";
import { CoverService } from "../../../../proto/gen/hypercore/v1/cover_pb.ts";
import { reasonOf } from "../../../../runtime/lib/errors.ts";
import { apiError, connectApi } from "../../../client/mod.ts";
import { findApplication } from "../../../client/names.ts";
import { CommandError, exitCode, UsageError } from "../../../exit.ts";
import { untilInterrupted } from "../../../interrupt.ts";
import type { Io } from "../../../io.ts";
import { formatLines, printable } from "../../../output/mod.ts";
import type { TargetOptions } from "../../lifecycle/targets.ts";
import { readProject } from "../read_project.ts";
import { mountedVolumes, selectedVolumes } from "../docker/present.ts";
import { mountsOfOthers, requireNoSharers } from "../mounts/shared_volumes.ts";
import type { Departure } from "../journal/changes.ts";
import { CommandJournal } from "../journal/mod.ts";
import { undoChanges } from "../journal/undo.ts";
import { knownFolders } from "../mounts/known_folders.ts";
import { rootAccess } from "../mounts/root.ts";
import { grantConsent } from "../consent/mod.ts";
import {
  beginCopies,
  finishCopies,
  installCopies,
  isOutdated,
  openCopies,
  receiveCopies,
  removeReleased,
} from "./copies.ts";
import { requireStopped, restorePolicies, volumeDestinations } from "./docker_project.ts";
import { coveredFolders, filledMounts, filledPaths } from "./folders.ts";
import { planImages, type ReturnedImage, returnImages } from "./images.ts";
import type { Leaving } from "./leaving.ts";
import { strayEntries } from "./stray_entries.ts";
import { hasBarrier } from "../docker/barrier.ts";
import { DockerEngine } from "../docker/engine.ts";

const GOES_ON =
  "it is too late to undo this: the way back continues in the background, and starts the project in Docker\n";

type Writing = Leaving & {
  application: string;
  journal: CommandJournal;
  graceMs?: number;
  signal: AbortSignal;
};

/** What returns besides the named volumes. */
interface Plan {
  folders: Destination[];
  images: ReturnedImage[];
}

/** Runs `hypercore down --to-docker`. */
export async function toDocker(
  given: readonly string[],
  options: TargetOptions & { yes?: true },
  terminal: Io,
): Promise<number> {
  const project = await readProject({ ...options, services: [] }, terminal);
  const { name } = project.application;
  if (given.some((each) => each !== name) || options.id !== undefined) {
    throw new UsageError(
      `--to-docker: it returns the whole project of this folder, "${name}"; name nothing else`,
    );
  }
  const action = `Cannot return "${name}" to Docker`;
  const root = rootAccess({ project, options, io: terminal });
  if (root === undefined) {
    throw new UsageError(`${action}: run this as root on a node, without --api, --context and --token`);
  }
  await using journal = new CommandJournal({ project, options, io: terminal });
  const { io } = journal.output;
  const api = connectApi(options, io);
  const fail = (error: Error): never => {
    if (error instanceof ConnectError) throw apiError(action, api, error);
    throw error.message.startsWith(action)
      ? error
      : new CommandError(`${action}: ${printable(error.message, Infinity)}`);
  };
  await journal.awaitEarlier(name);
  const { leaving, ...planned } = await plan({ project, options, action, root, api, io }).catch(fail);
  using interrupt = untilInterrupted(io);
  await carryOut(planned, {
    ...leaving,
    application: name,
    journal,
    graceMs: options.grace,
    signal: interrupt.signal,
  }).catch(
    (error) => {
      throw interrupt.error(action, () => fail(error));
    },
  );
  return exitCode.ok;
}

/** Finds the volumes, folders and images, and asks if need be. Changes nothing. */
async function plan(
  command: Omit<Leaving, "known" | "node" | "nodeId" | "volumes">,
): Promise<Plan & { leaving: Leaving }> {
  const { project, project: { application }, root, api } = command;
  const known = await knownFolders(project, command);
  const { node, nodeId } = known;
  const home = known.folders?.home ?? known.home;
  if (home !== undefined && home.nodeId !== nodeId) {
    throw new Error(
      `its home is ${home.node}; run this command there, or first "hypercore checkout ${application.name} FOLDER"`,
    );
  }
  const covered = await coveredFolders({ ...command, known });
  const filled = await filledPaths({ ...command, known });
  const folders = [...covered, ...filled];
  const returned = returnedByOthers({ ...command, known });
  // Docker runs one replica of a global service, which gets the data of this node's.
  application.services = application.services.map((each) =>
    each.isGlobal ? onNode(each, { id: nodeId }) : each
  );
  const { names, slots } = mountedVolumes(application, nodeId);
  const ofPaths = [
    ...(await root.covers()).map(({ volume }) => volume),
    ...filledMounts({ project, known }).map(({ mount }) => mount.source),
  ];
  const leaving = {
    ...command,
    known,
    node,
    nodeId,
    volumes: await selectedVolumes({
      names: [...names.filter((name) => !returned.includes(name)), ...ofPaths],
      slots,
    }, api),
  };
  await requireWholeProject(leaving);
  await requireOwnVolumes(leaving);
  const images = await planImages(leaving);
  await requireStopped(folders, leaving);
  await confirm({ covered, filled }, leaving);
  return { leaving, folders, images };
}

/** Returns the names of the mounted volumes that other applications have returned to Docker. Throws if one still has to. */
function returnedByOthers(leaving: Pick<Leaving, "project" | "known" | "action">): string[] {
  const mounts = mountsOfOthers(leaving);
  const waiting = mounts.find(({ shared }) => !shared.isOutdated)?.shared;
  if (waiting === undefined) return mounts.map(({ mount }) => mount.source);
  throw new Error(
    `Docker's volume ${waiting.dockerVolume} is outdated until ${waiting.application} has returned; first run ` +
      `"hypercore stop ${leaving.project.application.name}", and this command for ${waiting.application}`,
  );
}

async function requireWholeProject(
  { project: { application }, known, volumes, api, io }: Leaving,
): Promise<void> {
  const state = await findApplication(api, application.name);
  if (state === undefined && volumes.length === 0 && !await hasBarrier(application.name, io)) {
    throw new Error("the cluster has neither that application nor its volumes");
  }
  if (state?.status === "rolling out" || known.folders?.origins.some(({ isIncomplete }) => isIncomplete)) {
    throw new Error("a deployment of it has not finished; wait for that, or repeat it");
  }
  for (const { name, volumes: used } of state?.services ?? []) {
    const left = Object.keys(used).find((each) =>
      !each.includes("/") && !volumes.some(({ name }) => name === each)
    );
    if (left === undefined || application.services.some((each) => each.name === name && each.isGlobal)) {
      continue;
    }
    throw new Error(
      `its service ${name} has data in ${left}, which these Compose files do not mount; give the -f and --profile of its deployment`,
    );
  }
}

/** Throws if a volume cannot be read, is no longer where it was, or is used by anything but the application's services. */
async function requireOwnVolumes(leaving: Leaving): Promise<void> {
  const { project: { application }, volumes, root, api } = leaving;
  await requireNoSharers(await root.covers(), leaving);
  const names = volumes.map(({ name }) => name);
  for (const { name, node, problem } of await selectedVolumes({ names, slots: [] }, api)) {
    if (problem !== "") throw new Error(`the volume ${name} cannot be read now: ${problem}`);
    if (volumes.some((each) => each.name === name && each.node !== node)) {
      throw new Error(`the volume ${name} has moved; try again`);
    }
  }
  const { states } = await api.client(ClusterService).list({});
  for (const { id, sourceRequest: request } of states.flatMap(({ workloads }) => workloads)) {
    const shared = request && requestedVolumes(request).find((name) => names.includes(name));
    if (shared === undefined || request!.replica?.application === application.name) continue;
    throw new Error(`the workload ${request!.name || id} uses the volume ${shared} too; remove it first`);
  }
}

/** Asks before it replaces files that the user may have edited, and before visitors lose their way. */
async function confirm(
  { covered, filled }: Record<"covered" | "filled", readonly Destination[]>,
  leaving: Leaving,
): Promise<void> {
  const { volumes, node, api, io } = leaving;
  const { members } = await api.client(ClusterAdminService).members({});
  const text = formatLines([
    ...covered.map(({ path }) =>
      `= makes ${path} a plain folder with the same files, and removes its volume`
    ),
    ...filled.map(({ path, volume }) =>
      `! replaces ${path} by the files of ${volume}, and sets it aside with your edits`
    ),
    ...volumes.filter((each) => each.node !== node).map((each) =>
      `! copies ${each.name} from ${each.node} while the application is down; first moving its service here with "hypercore move" avoids that`
    ),
    ...strayEntries(members, leaving),
  ]);
  const paragraphs = [{ text, needsConsent: /^!/m.test(text), isOnce: true }];
  if (!await grantConsent([], { ...leaving, paragraphs })) await io.err(text);
}

async function carryOut({ folders, images }: Plan, writing: Writing): Promise<void> {
  const { journal, signal } = writing;
  using held = new DisposableStack();
  const copies: PlainCopy[] = [];
  let departure: Departure;
  await journal.begin([writing]);
  try {
    await returnImages(images, writing);
    const destinations = [...folders, ...await volumeDestinations(writing, signal)];
    await requireStopped(destinations, writing);
    copies.push(...await openCopies(destinations, { ...writing, held }));
    await beginCopies(copies, writing);
    departure = await depart(copies, writing);
    await receiveCopies(copies, writing);
  } catch (error) {
    await undo(copies, { ...writing, held });
    throw error;
  }
  try {
    await installCopies(copies, { ...writing, held });
    departure.isInstalled = true;
    await journal.save();
    await restorePolicies(writing, signal);
    await removeReleased(departure.released, writing);
    signal.throwIfAborted();
  } catch (cause) {
    await writing.io.err(GOES_ON);
    throw new Error(
      `${reasonOf(cause)}; remove the cause, and if the project does not start then, repeat this command`,
      { cause },
    );
  }
  await report(departure, writing);
  await journal.end("succeeded");
}

/** Stops the application, copies its last changes on this node, and removes it. Returns what the journal has for the remaining steps. */
async function depart(copies: readonly PlainCopy[], writing: Writing): Promise<Departure> {
  const { application, project: { folder }, journal, api, io, signal } = writing;
  const cwd = io.cwd(); // a covered folder cannot be entered after its last copy
  const destinations = copies.map(({ destination }) => destination);
  await requireStopped(destinations, writing);
  const state = await findApplication(api, application, signal);
  const services = state?.services ?? [];
  const running = services.filter(({ stopped, replicas }) => stopped < replicas).map(({ name }) => name);
  if (state !== undefined) {
    const stopped = { application, services: running, isSettled: false };
    await journal.add("stoppedServices", stopped);
    await io.err(`stopping ${application}\n`);
    await change("stop", writing);
    stopped.isSettled = true;
  }
  await finishCopies(copies, writing);
  await requireOwnVolumes(writing);
  signal.throwIfAborted();
  const departure = {
    application,
    folder,
    cwd,
    env: io.environment(),
    destinations,
    released: copies.filter(({ isCovered }) => isCovered).map(({ destination }) => destination.volume),
    wasRunning: running.length > 0 && state?.status !== "stopped",
    idleServices: services.map(({ name }) => name).filter((name) => !running.includes(name)),
  };
  await journal.add("departures", departure);
  if (state !== undefined) await change("remove", writing);
  return departure;
}

/** Starts the application again. If that is removed already, leaves an interrupted command or an unfinished removal to its guard. */
async function undo(
  copies: readonly PlainCopy[],
  writing: Writing & { held: DisposableStack },
): Promise<void> {
  const { application, journal, held, api, io, signal } = writing;
  await undoChanges(journal, writing);
  const hasStopped = journal.changes.stoppedServices.length > 0;
  const state = hasStopped ? await findApplication(api, application) : undefined;
  const isRemoved = hasStopped && state === undefined;
  const isRemoving = state?.status === "removing" && journal.changes.departures.length > 0;
  if (isRemoving || (isRemoved && signal.aborted)) return await io.err(GOES_ON);
  await journal.end("failed");
  for (const copy of copies) if (!isOutdated(copy, writing)) await copy.discard();
  held.dispose();
  await api.client(CoverService).settle({ application }).catch(() => {}); // the agent also covers again by itself
  if (!isRemoved) return;
  await io.err(
    `warning: "${application}" is down, and only the cluster has its data; repeat this command, or run "hypercore up"\n`,
  );
}

async function change(verb: "stop" | "remove", { project, graceMs, api }: Writing): Promise<void> {
  const request = { application: project.application.name, graceMs };
  for await (const { event } of api.client(AppService)[verb](request, { timeoutMs: 0 })) {
    if (event.case === "outcome" && event.value.problem !== "") throw new Error(event.value.problem);
  }
}

async function report(
  { destinations, released }: Departure,
  { project, known, node, volumes, io }: Leaving,
): Promise<void> {
  const { name, services } = project.application;
  const written = new Set([
    ...destinations.map(({ volume }) => volume),
    ...Object.keys(known.folders?.outdated ?? {}),
  ]);
  const all = new Set([
    ...(known.folders?.origins ?? []).map(({ volume }) => volume),
    ...volumes.map(({ name }) => name),
  ]);
  const outdated = [...written].filter((each) => !released.includes(each));
  await io.err(formatLines([
    ...Array.from(
      all.difference(written),
      (volume) => `warning: only the cluster has the data in ${volume}; "hypercore volume export" fetches it`,
    ),
    ...services.filter(({ isGlobal }) => isGlobal).map((each) =>
      `warning: what the global service ${each.name} wrote on other nodes stays there; "hypercore volume list" shows its volumes`
    ),
    ...(known.home?.node === node ? known.home.folders : []).flatMap(({ folder }) => originalText(folder!)),
    ...outdated.length > 0
      ? [
        `the cluster keeps its outdated volumes until "hypercore volume remove" deletes them: ${
          outdated.join(" ")
        }`,
      ]
      : [],
  ]));
  await io.out(
    `${name} has left the cluster; start it with "${
      DockerEngine.find(io) ? "docker compose up -d" : "hypercore up"
    }"\n`,
  );
  if (released.length > 0) await io.err('first run "cd ." in each shell that is in its folders\n');
}
