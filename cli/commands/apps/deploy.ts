import { withDependencies } from "../../../agent/scheduling/apps/core/releases.ts";
import { outdatedProblem } from "../../../agent/scheduling/apps/origins/mount_rules.ts";
import { type Application, AppService, type Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { connectApi } from "../../client/mod.ts";
import type { ComposeApplication } from "../../compose/types.ts";
import { CommandError, exitCode, UsageError } from "../../exit.ts";
import { type Interrupt, untilInterrupted } from "../../interrupt.ts";
import type { Io } from "../../io.ts";
import { formatLines, printable } from "../../output/mod.ts";
import type { Note } from "../../output/notes.ts";
import { serviceNameOf } from "../../parse/values.ts";
import { printForecast } from "../cluster/check.ts";
import { awaitCopies } from "./await_copies.ts";
import { offerBackup } from "./backup_offer.ts";
import { Consent, statePath } from "./consent.ts";
import { Copier, planTransfers, requireRoom } from "./copier.ts";
import { planCopyRecord } from "./copy_record.ts";
import type { DeployFields, Deployment, DeployOptions, DeployTask, ProjectSource } from "./deployment.ts";
import { liftUnneededBarrier, raiseBarriers } from "./docker/barrier.ts";
import { DockerEngine } from "./docker/engine.ts";
import {
  isMoving,
  noteBarriers,
  noteTakeOver,
  reportMove,
  stopDocker,
  takeImages,
} from "./docker/docker_move.ts";
import { checkMove, describeMove, planMove } from "./docker/mod.ts";
import { pathsInDocker } from "./docker/other_projects.ts";
import { type MovePlan, volumeFolders } from "./docker/plan.ts";
import type { JointMove } from "./docker/survey.ts";
import { barDocker, planBarrier } from "./docker/writers.ts";
import { takeFirstBackup, volumesToBackUp } from "./first_backup.ts";
import { httpsOffer } from "./https_offer.ts";
import { CommandJournal } from "./journal/mod.ts";
import { undoChanges } from "./journal/undo.ts";
import { checkChoices } from "./mounts/kept.ts";
import { chooseKind } from "./mounts/choice.ts";
import { pathsParagraph, shownPaths } from "./mounts/plan_text.ts";
import { allowPaths, createPaths } from "./mounts/real_paths.ts";
import { checkProjectFolder, planHome, recordProjectFolder } from "./mounts/home.ts";
import { confirmGrants, confirmReverts } from "./mounts/home_questions.ts";
import { knownFolders, readSettled } from "./mounts/known_folders.ts";
import {
  awaitCovers,
  consentToCover,
  reportCovers,
  stopUsers,
  withdrawUnusedConsents,
} from "./mounts/covering.ts";
import { pendingPaths, planMounts } from "./mounts/mod.ts";
import type { Planned } from "./planned.ts";
import { NotePrinter } from "./notes.ts";
import { ask, textOf } from "./question.ts";
import { readProject } from "./read_project.ts";
import { followRollout } from "./rollout.ts";
import { Room } from "./room.ts";
import { projectForUp } from "./up.ts";
import { showProgress } from "../../client/operations.ts";
import { fillPaths } from "./mounts/filled.ts";
import { sendImage } from "./mounts/sent_image.ts";

/**
 * Runs `hypercore deploy [SERVICE…]` and `up`. Asks for consent to what the Compose files reach outside the project or the application, builds the images
 * and creates the volumes that they require, then calls `AppService.Deploy` and follows the rollout.
 */
export async function deploy(given: readonly string[], options: DeployOptions, io: Io): Promise<number> {
  const read = () => readProject({ ...options, services: given }, io);
  const project = await (options.printRequest ? read() : readSettled(read, { options, io }));
  checkChoices(project.application.services, options);
  const named = selectServices(project.application, given).map(({ name }) => name);
  const needed = options.deps === false ? named : withDependencies(project.application.services, named);
  const services = given.length === 0 ? [] : needed;
  const run = options.printRequest ? (await import("./print_request.ts")).printRequest : deployProject;
  const wanted = options.isUp ? await projectForUp(project, { options, io }) : project;
  return await run(wanted, { ...options, services, recreated: options.forceRecreate ? named : [] }, io);
}

/** Deploys a project that was read. `services` and `recreated` are as in `DeployRequest`. */
export async function deployProject(
  project: ComposeApplication,
  { services, recreated, ...options }: DeployOptions & { services: string[]; recreated?: string[] },
  io: Io,
): Promise<number> {
  if (options.with?.length && !options.fromDocker) throw new UsageError("--with: it needs --from-docker");
  await using journal = new CommandJournal({ project, options, io });
  const { output } = journal;
  const command = { services, recreated, journal, api: connectApi(options, output.io) };
  try {
    const own = await deploymentOf(project, { ...command, options, io: output.io });
    const unbarred = own.isAtHome && !options.fromDocker ? await planBarrier(own) : [];
    const read = async ({ options, io }: ProjectSource) =>
      await deploymentOf(await readProject({ ...options, services }, io), { ...command, options, io });
    const plans = options.fromDocker
      ? await (await import("./docker/joint_move.ts")).planJointMove(own, { read, plan })
      : [await plan(own)];
    await confirm(plans, own);
    await using afterwards = new AsyncDisposableStack();
    if (unbarred.length > 0 && !own.isDryRun) {
      await barDocker(unbarred, own);
      afterwards.defer(() => liftUnneededBarrier(project.application.name, own));
    }
    if (!own.isDryRun) afterwards.defer(() => reportCovers(plans).catch(warn(own.io)));
    const code = await (own.isDryRun ? tryOut(plans) : carryOut(plans, journal));
    for (const { notes } of plans) await notes.summarize();
    return code;
  } catch (error) {
    output.log(`hypercore: ${reasonOf(error)}\n`);
    throw error;
  }
}

async function deploymentOf(
  project: ComposeApplication,
  command: Pick<Deployment, "services" | "recreated" | "options" | "api" | "io"> & {
    journal: CommandJournal;
  },
): Promise<Deployment> {
  const { options, journal, api, io } = command;
  const { name } = project.application;
  const isDryRun = options.dryRun === true;
  const memoryFile = isDryRun ? undefined : statePath(project, { kind: "notes", io });
  const notes = new NotePrinter({ io, isVerbose: options.verbose, memoryFile });
  const action = `Cannot deploy "${name}"`;
  if (options.fromDocker) checkMove({ ...command, project });
  if (!isDryRun) await journal.awaitEarlier(name);
  const known = await knownFolders(project, { api, action });
  const kind = chooseKind({ ...command, project, known, action });
  project.application.wantsCopies = kind.options.inPlace === false;
  project.application.home = planHome({ ...command, ...kind, project, known, action });
  project.application.trustsTokens = options.trustTokens;
  const outdated = outdatedProblem(known.folders);
  if (outdated !== undefined) throw new CommandError(`${action}: ${outdated}`);
  const deployment = { ...command, ...kind, project, known, isDryRun, action, notes };
  return {
    ...deployment,
    options: { ...kind.options, backup: options.backup ?? await offerBackup(deployment) },
  };
}

/** Makes a dry run. Returns the exit code. */
async function tryOut(plans: readonly Planned[]): Promise<number> {
  await checkAll(plans);
  return await rollOutAll(plans);
}

/** Takes all steps from the consent to the forecast. Returns the exit code. */
async function carryOut(plans: readonly Planned[], journal: CommandJournal): Promise<number> {
  const [{ options, api, io }] = plans;
  const tasks = plans.flatMap(({ tasks }) => tasks);
  if (options.fromDocker || plans.some(({ cover }) => cover.stoppedServices.length > 0)) {
    await journal.begin(plans);
  }
  const application = plans.length > 1 ? undefined : plans[0].project.application.name;
  await using _progress = showProgress(api, { io, application });
  let code: number = exitCode.failed;
  try {
    for (const task of tasks) await task.accept?.();
    await using allowed = new AsyncDisposableStack();
    for (const each of plans) allowed.defer(await allowPaths(each.mounts.allowances, each));
    const checked = await checkAll(plans);
    for (const each of plans) await createPaths(each.mounts.missing, each);
    await fillVolumes(checked);
    // From here on, replicas that need them may outlast a failure.
    allowed.move();
    for (const each of plans) await recordProjectFolder(each);
    code = await rollOutAll(plans);
  } finally {
    if (code !== exitCode.ok) await undo(plans, journal);
  }
  if (code === exitCode.ok) {
    await raiseBarriers(journal.changes.places, io);
    await finish(plans, journal);
    for (const deployment of plans) await awaitCopies(deployment);
  }
  for (const { project, notes } of plans) {
    await printForecast(project.application.name, { api, io, notes, hasFailed: code !== exitCode.ok });
    if (code === exitCode.ok) await notes.remember();
  }
  return code;
}

/** Takes the steps that follow the success of all rollouts. */
async function finish(plans: readonly Planned[], journal: CommandJournal): Promise<void> {
  await journal.end("succeeded");
  for (const each of plans) {
    for (const task of each.tasks) await task.finish?.();
    if (isMoving(each)) await reportMove(each);
    const volumes = await volumesToBackUp(each);
    if (volumes.length > 0) await takeFirstBackup(volumes, each);
  }
}

/** Starts again what was stopped, and then undoes the tasks. Leaves to the journal's guard what cannot be done yet. */
async function undo(plans: readonly Planned[], journal: CommandJournal): Promise<void> {
  const [deployment] = plans;
  const { io } = deployment;
  // A further ctrl-c must not end the command before the services run again.
  using _ignored = untilInterrupted(io);
  const outcome = await undoChanges(journal, deployment).catch((error) =>
    io.err(
      formatLines([
        `warning: ${reasonOf(error)}; what was stopped starts again in the background, once that works`,
      ]),
    )
  );
  if (outcome === "serving") return await finish(plans, journal);
  // Without an answer of the agent, the move may have succeeded.
  if (outcome === undefined && journal.changes.takeOvers.length > 0) return;
  for (const each of plans.toReversed()) {
    // Without the copy's lock, the consents may be those of another command.
    if (each.project.application.sources!.copyId !== "") await withdrawUnusedConsents(each).catch(warn(io));
    for (const task of each.tasks.toReversed()) await task.undo?.();
  }
  if (outcome === "undone") await journal.end("failed");
}

/** Completes the application, prints its notes, and returns what must be done besides the rollout. Changes nothing. */
async function plan(deployment: Deployment, joint?: JointMove): Promise<Planned> {
  const { project, options, notes, io } = deployment;
  const { application } = project;
  const declaring = application.services.filter(({ template }) => options.backup && template!.backup);
  const kept = declaring.map(({ name }): Note => ({
    kind: "warning",
    text: `${name} ignores --backup, because it sets x-hypercore.backup`,
    merging: {
      subject: name,
      sentence: (names) => `${names} ignore --backup, because they set x-hypercore.backup`,
    },
  }));
  const { mounts, cover } = await planMounts({
    ...deployment,
    pathsInDocker: () => pathsInDocker(deployment, joint),
  });
  await notes.print([...project.notes, ...kept]);
  const move = await planDocker(deployment, joint);
  if (options.build === false) project.builds = [];
  checkProjectFolder(deployment);
  const consent = await Consent.of(deployment);
  consent.refuseBlindYes(deployment);
  const paths = shownPaths(mounts, { ...deployment, reaches: consent.reaches });
  await confirmReverts(deployment);
  await confirmGrants(consent, deployment);
  // Builds and folders are read only after the question.
  const checkLinks = () => Promise.resolve(consent.checkLinks(deployment.action));
  const tasks: DeployTask[] = [
    {
      request: { keepsBuilds: options.build === false && !options.fromDocker },
      paragraph: consent.isNeeded || options.verbose || options.dryRun
        ? consent.paragraphBesidePaths
        : undefined,
      json: consent.reaches.length > 0 ? { reaches: consent.reaches } : {},
      accept: () => checkLinks().then(() => consent.remember(io)),
      prepare: checkLinks,
    },
    ...planCopyRecord(mounts.unfilled, deployment),
    { paragraph: pathsParagraph(paths, project), json: paths.length > 0 ? { paths } : {} },
    { paragraph: cover.paragraph },
    { paragraph: mounts.sharing },
    ...move ? [describeMove(move)] : [],
    httpsOffer(deployment),
  ];
  return { ...deployment, tasks, mounts, cover, move };
}

/** Plans `--from-docker`. Without a flag, asks before the application starts without the data that Docker has of it. */
async function planDocker(deployment: Deployment, joint?: JointMove): Promise<MovePlan | undefined> {
  const { options: { fromDocker }, io } = deployment;
  if (joint) return await planMove(deployment, joint);
  const engine = fromDocker === undefined ? DockerEngine.find(io) : undefined;
  if (engine !== undefined) await (await import("./docker/notice.ts")).noticeDockerData(deployment, engine);
  return undefined;
}

/** Asks the one question if a task needs consent. Otherwise only prints what the tasks will do. */
async function confirm(plans: readonly Planned[], deployment: Deployment): Promise<void> {
  const { options, isDryRun, io } = deployment;
  const paragraphs = plans.flatMap(({ project, tasks }) => [
    ...plans.length > 1 ? [{ text: `${project.application.name}:\n`, needsConsent: false }] : [],
    ...tasks.flatMap(({ paragraph }) => paragraph ?? []),
  ]);
  if (paragraphs.some(({ needsConsent }) => needsConsent) && !isDryRun && !options.yes) {
    await ask(paragraphs, deployment);
  } else if (!options.json) await io.out(textOf(paragraphs));
}

type Checked = Awaited<ReturnType<typeof checkAndBuild>>[number];

/** Has the agent validate the applications, and builds the images. Returns those that have data to prepare. */
async function checkAll(plans: readonly Planned[]): Promise<Checked[]> {
  const [{ api, io }] = plans;
  const room = new Room(api);
  const all = [];
  using interrupt = untilInterrupted(io);
  for (const each of plans) all.push(...await checkAndBuild(each, { interrupt, room }));
  return all;
}

/** Copies the data while it is in use, stops what writes it, and completes the volumes. */
async function fillVolumes(all: readonly Checked[]): Promise<void> {
  if (all.length === 0) return;
  using interrupt = untilInterrupted(all[0].io);
  const tasks = all.flatMap(({ tasks }) => tasks);
  const moves = all.filter(isMoving);
  using held = new DisposableStack();
  const copiers = all.map((each) => held.use(new Copier({ ...each, interrupt })));
  for (const task of tasks) await task.record?.(interrupt);
  await noteBarriers(moves);
  for (const task of tasks) await task.prepare?.();
  for (const each of all) await consentToCover(each);
  for (const each of moves) await takeImages(each, interrupt);
  for (const [at, copier] of copiers.entries()) await copier.begin(all[at].transfers);
  for (const copier of copiers) await copier.catchUp();
  await stopDocker(moves, interrupt);
  for (const each of all) await stopUsers(each, interrupt);
  for (const copier of copiers) await copier.finish();
  for (const each of all) await fillPaths(each.mounts.unfilled, { ...each, interrupt });
}

/** Returns what the later steps need to know about a project; nothing if it has no data to prepare. */
async function checkAndBuild(deployment: Planned, { interrupt, room }: { interrupt: Interrupt; room: Room }) {
  const { project, tasks, mounts, cover, move, services, options, isDryRun, notes } = deployment;
  const builds = buildsOf(services, project);
  if (isDryRun) {
    await notes.print(
      builds.map(({ image }) => ({ kind: "detail", text: `the image ${image} will be built here` })),
    );
  }
  const folders = [...cover.folders, ...move ? volumeFolders(move) : []];
  const changesData = mounts.images.length + builds.length > 0 || move !== undefined ||
    mounts.missing.length + mounts.allowances.length > 0 || tasks.some(({ record }) => record);
  if (folders.length === 0 && (isDryRun || !changesData)) return [];
  const { build, validate } = await import("./prepare.ts");
  const preparation = {
    ...deployment,
    application: project.application,
    pullPolicy: options.pull,
    copies: options.copies,
    ...fieldsOf(tasks),
    pendingPaths: pendingPaths(mounts, { isDryRun }),
    interrupt,
  };
  const volumeNodes = await validate(preparation);
  const transfers = await planTransfers(folders, { ...deployment, volumeNodes });
  await requireRoom(transfers, { ...deployment, room, interrupt });
  if (isDryRun) return [];
  if (builds.length > 0) await build(builds, preparation);
  for (const image of mounts.images) await sendImage(image, preparation);
  if (cover.stoppedServices.length > 0) await validate(preparation, { onlyConverts: true });
  return [{ ...preparation, volumeNodes, transfers }];
}

/** Rolls out one application after the other, until one fails. Returns the exit code. */
async function rollOutAll(plans: readonly Planned[]): Promise<number> {
  for (const deployment of plans) {
    const { project, isDryRun, options, io } = deployment;
    if (plans.length > 1 && !options.json) await io.out(`${project.application.name}:\n`);
    if (isMoving(deployment) && !isDryRun) await noteTakeOver(deployment);
    const code = await rollOut(deployment);
    if (code !== exitCode.ok) return code;
    if (!isDryRun) await awaitCovers(deployment);
  }
  return exitCode.ok;
}

/** Calls `AppService.Deploy`, and follows the rollout. Returns the exit code. */
function rollOut(
  { project: { application }, tasks, mounts, services, recreated, options, isDryRun, action, notes, api, io }:
    Planned,
): Promise<number> {
  const { backup, copies, pull: pullPolicy, json } = options;
  const request = {
    application,
    services,
    recreated,
    backup,
    copies,
    pullPolicy,
    dryRun: isDryRun,
    pendingPaths: isDryRun ? pendingPaths(mounts, { isDryRun }) : [],
    ...fieldsOf(tasks),
  };
  return followRollout({
    api,
    application: application.name,
    action,
    call: (callOptions) => api.client(AppService).deploy(request, callOptions),
    json,
    notes,
    isDryRun,
    isUndone: request.takeOver !== undefined,
    fields: Object.assign({}, ...tasks.map(({ json }) => json)),
  }, io);
}

function warn(io: Io): (error: unknown) => Promise<void> {
  return (error) => io.err(formatLines([`warning: ${reasonOf(error)}`]));
}

function fieldsOf(tasks: readonly DeployTask[]): DeployFields {
  return Object.assign({}, ...tasks.map(({ request }) => request));
}

/** Returns the services with these names; all without names. Throws {@linkcode UsageError} for an unknown one. */
export function selectServices({ name, services }: Application, given: readonly string[]): Service[] {
  return given.length === 0 ? services : given.map((text) => {
    const found = services.find(({ name }) => name === serviceNameOf(text));
    if (found !== undefined) return found;
    const known = services.map(({ name }) => name).join(", ");
    throw new UsageError(`"${name}" has no service "${printable(text)}", only ${known}`);
  });
}

/** Returns the images to build for these services; all without names. */
export function buildsOf(
  names: readonly string[],
  project: ComposeApplication,
): ComposeApplication["builds"] {
  const templates = selectServices(project.application, names).map(({ template }) => template!);
  return project.builds.filter(({ image }) => templates.some(({ imageRef }) => imageRef === image));
}
