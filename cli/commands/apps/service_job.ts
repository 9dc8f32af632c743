import { clone, create, merge } from "@bufbuild/protobuf";
import { withDependencies } from "../../../agent/apps/core/releases.ts";
import {
  type VmSpawnRequest,
  VmSpawnRequestSchema,
  type VmSpawnResponse,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { ApplicationSchema, AppService } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import type { Api } from "../../client/mod.ts";
import { findApplication } from "../../client/names.ts";
import { isRootOnNode } from "../../client/on_node.ts";
import type { ComposeApplication } from "../../compose/types.ts";
import { confirmProject, SAME_PROJECT } from "../../current_project/identity.ts";
import { CommandError, exitCode, UsageError } from "../../exit.ts";
import { type Interrupt, untilInterrupted } from "../../interrupt.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { formatLines } from "../../output/mod.ts";
import type { RunOptions, SpawnMessage } from "../../options/spawn.ts";
import { grantConsent } from "./consent/mod.ts";
import { consentParagraph, reviewConsent } from "./consent/review.ts";
import { buildsOf, readProject, selectServices } from "./project/read_project.ts";
import type { DeployOptions, Mounting } from "./deployment/deployment.ts";
import { checkChoices } from "./mounts/kept.ts";
import { loadChecksIfDockerIsInstalled } from "./docker.ts";
import { rejectVolumesLeftInDocker } from "./mounts/left_in_docker.ts";
import { confirmUnmountedDisks, recordDisks } from "./mounts/replaced.ts";
import { mountExternalShares } from "./project/external_shares.ts";
import { hostMountsOf, planHome, recordWritablePaths } from "./mounts/home.ts";
import { confirmOlderJob } from "./mounts/home_questions.ts";
import { knownDirectories } from "./mounts/known_directories.ts";
import { bindsOf } from "./mounts/binds.ts";
import { chooseKind } from "./mounts/choice.ts";
import type { PathRow } from "./mounts/decide.ts";
import { type MountPlan, planJobMounts } from "./mounts/mod.ts";
import { nodePathOf } from "./mounts/path_access.ts";
import { pathsParagraph, shownPaths } from "./mounts/plan_text.ts";
import { allowPaths, createPaths, recordDeclaredPaths } from "./mounts/bind_mounts.ts";
import { NotePrinter } from "./deployment/notes.ts";
import { build, validate } from "./images/prepare.ts";
import { withChangeConsent } from "./rollout/change_consent.ts";
import { followRollout } from "./rollout/rollout.ts";
import { withExistingBuilds } from "./project/up_flags.ts";
import { originOf, planSeeding, seedPaths } from "./mounts/seeded.ts";
import { sendImage } from "./mounts/sent_image.ts";
import { giveGrants, grantsParagraph } from "./consent/grants.ts";

/**
 * Starts the job of `hypercore run SERVICE` from the current Compose files, after starting the service's
 * dependencies. `flags` holds the overrides from the command line.
 */
export async function startServiceJob(
  name: string,
  { flags, options: given, api, io: streams }: {
    flags: SpawnMessage;
    options: RunOptions & ClientOptions;
    api: Api;
    io: Io;
  },
): Promise<VmSpawnResponse> {
  if (given.name !== undefined) {
    throw new UsageError(
      "--name: cannot be used with a service; leave it out, and use the id that --detach prints",
    );
  }
  // Send the CLI's own output to standard error, because standard output is reserved for the job.
  const io = { ...streams, out: streams.err };
  const options = { ...given, envFile: given.project?.envFile, backup: undefined };
  const files = await readProject({ ...options, services: [name] }, io);
  const read = options.build ? files : await withExistingBuilds(files, api);
  const action = `Cannot run "${read.application.name}/${name}"`;
  const dependencies = options.deps ? withDependencies(read.application.services, [name]).slice(1) : [];
  const [listed] = selectServices(read.application, [name]);
  // If the service is not deployed yet, it is added without replicas, so that the application owns the job's
  // volumes.
  listed.isDisabled = true;
  // Only `up` deploys a schedule. A job counts as its run unless it has another command or a new build.
  const isOwnRun = !options.build && !flags.args?.length && !flags.entrypoint?.length;
  const schedule = isOwnRun ? listed.schedule : undefined;
  listed.schedule = undefined;
  listed.dependsOn = listed.dependsOn.map((each) => ({ ...each, optional: true }));
  const known = await knownDirectories(read, { api, action });
  const command = { project: read, known, services: [name], options, action, api, io };
  await mountExternalShares({
    ...command,
    dockerShares: (await loadChecksIfDockerIsInstalled(io))?.dockerShares,
  });
  const kind = chooseKind(command);
  const project = withJob(read, { name, flags, isInPlace: kind.isInPlace });
  const { application } = project;
  const mounting = { ...command, ...kind, project };
  if (isRootOnNode(command)) {
    await (await loadChecksIfDockerIsInstalled(io))?.refuseDockerWriters(application.services, mounting);
  }
  await rejectVolumesLeftInDocker(selectServices(application, [name]), mounting);
  checkChoices(application.services, options);
  await confirmOlderJob(name, mounting);
  application.home = planHome({ ...mounting, services: [], isJob: true });
  await confirmProject(project.names, { ...command, verb: "run" });
  // The deployment of the job's dependencies must not ask again.
  options.grant = [...options.grant ?? [], SAME_PROJECT];
  const mounts = await planJobMounts(mounting);
  await confirmUnmountedDisks(mounts.rows, mounting);
  await askForJob(mounts, { ...mounting, flags });
  await recordDisks(mounts.rows, mounting);
  await using allowed = new AsyncDisposableStack();
  allowed.defer(await allowPaths(mounts.allowances, mounting));
  allowed.defer(await giveGrants(mounts.grants, mounting));
  const code = await provide(read, { name, dependencies, action, options, api, io });
  // Keep the new entries in the node's mount allowlist even if the job fails, because the services that it
  // depends on may use the same paths.
  allowed.move();
  if (code !== exitCode.ok) {
    throw new CommandError(`${action}: a service that it depends on is not running; --no-deps runs it alone`);
  }
  await createPaths(mounts.missing, mounting);
  await recordWritablePaths(mounting);
  const typed = typedRows(mounts, { name, flags });
  await recordDeclaredPaths(mounts.rows.filter((row) => !typed.includes(row)), mounting);
  using interrupt = untilInterrupted(io);
  await prepareJob(mounts, { ...mounting, interrupt });
  const [service] = selectServices(application, [name]);
  const services = [{ ...service, schedule, pullPolicy: options.pull ?? service.pullPolicy }];
  const sources = application.sources!;
  sources.localMounts = sources.localMounts.filter(({ target }) =>
    !flags.mounts?.some((each) => each.target === target)
  );
  const request = {
    application: { ...application, services },
    temporary: options.rm,
    detached: options.detach,
  };
  const job = await withChangeConsent(
    (consent) =>
      api.client(AppService).run({ ...request, ...consent }, interrupt.callOptions)
        .catch(api.failure(action, interrupt)),
    mounting,
  );
  await io.err(formatLines(job.warnings.map((text) => `warning: ${text}`)));
  return job;
}

/**
 * Builds a job's images and sends them to the cluster. Also copies the initial data into the job's volumes
 * that do not have it yet.
 */
async function prepareJob(mounts: MountPlan, job: Mounting & { interrupt: Interrupt }): Promise<void> {
  const { project, project: { application }, services, options, io } = job;
  const builds = buildsOf(services, project);
  if (builds.length + mounts.images.length + mounts.unseeded.length === 0) return;
  const unseeded = await planSeeding(mounts.unseeded, {
    ...job,
    known: await knownDirectories(project, job),
  });
  application.sources!.copies = unseeded.map(originOf);
  const preparation = { ...job, application, notes: new NotePrinter({ io, isVerbose: options.verbose }) };
  const { volumeNodes } = await validate(preparation);
  if (builds.length > 0) await build(builds, preparation);
  for (const image of mounts.images) await sendImage(image, job);
  await seedPaths(unseeded, { ...preparation, volumeNodes });
  await preparation.notes.summarize();
}

/**
 * Returns a copy of the project with the command-line overrides applied to one service. If the job
 * bind-mounts the project's paths, then the paths in the flags refer to this machine too.
 */
function withJob(
  project: ComposeApplication,
  { name, flags, isInPlace }: { name: string; flags: SpawnMessage; isInPlace: boolean },
): ComposeApplication {
  const application = clone(ApplicationSchema, project.application);
  const [service] = selectServices(application, [name]);
  service.template = withFlags(service.template, flags);
  const isGiven = (target: string) => flags.mounts?.some((each) => each.target === target);
  const added = bindsOf([service]).filter(({ mount }) => isInPlace && isGiven(mount.target));
  const localMounts = [
    ...project.localMounts.filter((each) => each.service !== name || !isGiven(each.target)),
    ...added.map(({ path, mount }) => ({
      service: name,
      target: mount.target,
      path,
      isReadOnly: mount.readOnly,
      label: path,
    })),
  ];
  return { ...project, application, localMounts };
}

/** Returns the paths that only the flags of the job of the service `name` mount. */
function typedRows({ rows }: MountPlan, { name, flags }: { name: string; flags: SpawnMessage }): PathRow[] {
  return rows.filter((row) =>
    row.mounts.every(({ service, target }) =>
      service === name && flags.mounts?.some((each) => each.target === target)
    )
  );
}

/**
 * Asks for consent to the job's external accesses. Paths given in flags need none, because the user chose
 * them, unless a symbolic link redirects them.
 */
async function askForJob(
  mounts: MountPlan,
  { flags, ...job }: Mounting & { flags: SpawnMessage },
): Promise<void> {
  const { project, services: [name] } = job;
  const typed = typedRows(mounts, { name, flags });
  const reaches = project.reaches.filter((reach) =>
    reach.targets !== undefined || !typed.some(({ path }) => path === nodePathOf(reach))
  );
  const hostMounts = hostMountsOf(mounts, { ...job, typedPaths: typed.map(({ facts }) => facts?.realPath) });
  const consent = await reviewConsent({ ...project, reaches }, { ...job, hostMounts });
  const paths = shownPaths(mounts, { ...job, reaches: consent.reaches });
  const paragraphs = [
    consentParagraph(consent, { hasPathRows: true }),
    pathsParagraph(paths, project),
    grantsParagraph(mounts, job),
  ].filter((each) => each !== undefined);
  await grantConsent([consent], { ...job, paragraphs });
}

/**
 * Deploys the job's service and dependencies if they are missing from the cluster, and starts stopped
 * dependencies. Never updates an existing service. Returns an exit code.
 */
async function provide(
  project: ComposeApplication,
  { name, dependencies, action, options, api, io }: {
    name: string;
    dependencies: string[];
    action: string;
    options: DeployOptions;
    api: Api;
    io: Io;
  },
): Promise<number> {
  const application = project.application.name;
  const present = (await findApplication(api, application))?.services ?? [];
  const missing = [name, ...dependencies].filter((each) =>
    !present.some((other) => other.name === each && (each === name || other.replicas > 0))
  );
  // Load the code for deployments only if it is needed. Usually, all services are running already.
  const code = missing.length === 0 ? exitCode.ok : await (await import("./up.ts")).up(missing, {
    ...options,
    isForJob: true,
    loaded: { project, services: missing },
  }, io);
  const services = present.filter(({ name, ready, replicas }) =>
    dependencies.includes(name) && ready < replicas
  ).map(({ name }) => name);
  if (code !== exitCode.ok || services.length === 0) return code;
  return await followRollout({
    api,
    application,
    action,
    call: (call) => api.client(AppService).start({ application, services, areDependencies: true }, call),
  }, io);
}

/**
 * Returns the template with the command-line overrides applied. Lists are appended to, except that the
 * command and entrypoint are replaced.
 */
function withFlags(template: VmSpawnRequest, flags: SpawnMessage): VmSpawnRequest {
  const given = { ...create(VmSpawnRequestSchema, flags), imageRef: "", restart: "", job: undefined };
  const result = clone(VmSpawnRequestSchema, template);
  if (given.entrypoint.length > 0) result.entrypoint = [];
  if (given.entrypoint.length + given.args.length > 0) result.args = [];
  result.mounts = result.mounts.filter(({ target }) => !given.mounts.some((each) => each.target === target));
  merge(VmSpawnRequestSchema, result, given);
  const env = new Map(result.env.map((entry) => [entry.split("=", 1)[0], entry]));
  return { ...result, env: [...env.values()], tty: given.tty };
}
