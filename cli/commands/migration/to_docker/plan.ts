/**
 * Plans `down --to-docker` for one or more projects, and asks for confirmation if needed. Changes nothing,
 * and throws an Error if the migration is impossible.
 */

import { hasEnded } from "../../../../agent/cluster/core/instances.ts";
import type { Destination } from "../../../../agent/node/root_access.ts";
import { onNode } from "../../../../agent/apps/core/global_services.ts";
import { adviseNodeLost, checkoutCommand } from "../../../../agent/spec/advice.ts";
import { requestedVolumes } from "../../../../agent/spec/mounts.ts";
import { hasWebPort, hostPortsOf } from "../../../../agent/spec/ports.ts";
import { owningApplication } from "../../../../agent/spec/replica_name.ts";
import { ClusterService } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { ClusterAdminService } from "../../../../proto/gen/hypercore/v1/cluster_pb.ts";
import { resolvePath } from "../../../../runtime/trees/resolved_paths.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { formatLines } from "../../../output/mod.ts";
import { grantConsent } from "../../apps/consent/mod.ts";
import { type Consent, consentParagraph, reviewConsent } from "../../apps/consent/review.ts";
import { hasDockerBlock } from "../../apps/docker_engine/docker_block.ts";
import { DockerEngine } from "../../apps/docker_engine/engine.ts";
import { LABEL } from "../../apps/docker_engine/network_block.ts";
import { mountedVolumes, selectedVolumes } from "../from_docker/present.ts";
import { lostRoutes, lostRoutesText } from "../label_routes.ts";
import { hostMountsOf } from "../../apps/mounts/home.ts";
import { mountsOfOthers, requireNoSharers } from "../../apps/mounts/shared_volumes.ts";
import { confirmDespiteYes } from "../../../output/confirmation.ts";
import { textOf } from "../../apps/deployment/question.ts";
import { inDependencyOrder } from "../start_order.ts";
import { requireStopped } from "./docker_project.ts";
import { managedDirectories, seededMounts, seededPaths } from "./directories.ts";
import { planImages, type ReturnedImage } from "./images.ts";
import type { ReturningProject, SelectedProject } from "./returning_project.ts";
import { requirePorts } from "./ports.ts";
import { strayEntries } from "./stray_entries.ts";

/** A project to migrate back to Docker, with the directories and images that it gets back. */
export interface Plan extends ReturningProject {
  managed: Destination[];
  seeded: Destination[];
  images: ReturnedImage[];
}

/** Returns the plans of the projects, in the order in which Docker must create and start them. */
export async function planProjects(selected: readonly SelectedProject[]): Promise<Plan[]> {
  const together = selected.map(({ project }) => project.application.name);
  const plans: Plan[] = [];
  for (const each of inStartOrder(selected)) {
    const taken = plans.flatMap(({ volumes }) => volumes).map(({ name }) => name);
    const plan = await planProject({ ...each, together }, taken).catch((cause) => {
      if (each === selected[0] || cause.constructor !== Error) throw cause;
      throw new Error(
        `${each.project.application.name}, which --with names, cannot be migrated back: ${cause.message}`,
        { cause },
      );
    });
    plans.push(plan);
  }
  await requireNetworks(plans);
  await requirePorts(plans);
  await confirmBrokenConnections(plans[0]);
  await confirm(plans);
  return plans;
}

/**
 * Throws if a volume is unreadable, has moved to another node, or is used by anything other than the
 * migrating applications.
 */
export async function requireOwnVolumes(leaving: ReturningProject): Promise<void> {
  const { together, volumes, root, api } = leaving;
  await requireNoSharers(await root.managedDirectories(), { ...leaving, except: together });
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
    const application = request?.replica?.application;
    if (shared === undefined || together.includes(application ?? "")) continue;
    const remedy = application
      ? `add "${commandLine`--with ${application}`}" to migrate both`
      : "remove it first";
    throw new Error(`the workload ${request!.name || id} uses the volume ${shared} too; ${remedy}`);
  }
}

/**
 * Sorts projects into start order. A project comes after the projects that create its external networks and,
 * if possible, after the projects whose volumes it mounts. Only networks are a hard requirement, because all
 * volumes exist before any project starts.
 */
function inStartOrder(projects: readonly SelectedProject[]): SelectedProject[] {
  const mounts = (user: SelectedProject, owner: SelectedProject) =>
    mountsOfOthers(user).some(({ shared }) => shared.application === owner.project.application.name);
  return inDependencyOrder(projects, { requires: joins, prefers: mounts });
}

/** Reports whether a project's services join a network that another project creates. */
export function joins(user: SelectedProject, owner: SelectedProject): boolean {
  const created = networksOf(owner, { isExternal: false });
  return networksOf(user, { isExternal: true }).some((name) => created.includes(name));
}

/**
 * Returns the names of the networks that the services will use once they run in Docker: the external networks
 * if `isExternal` is true, otherwise the project's own networks.
 */
function networksOf({ compose }: SelectedProject, { isExternal }: { isExternal: boolean }): string[] {
  const keys = compose?.started.flatMap((key) => Object.keys(compose.config.services[key].networks ?? {})) ??
    [];
  return keys.flatMap((key) => compose!.config.networks?.[key] ?? [])
    .filter(({ external = false }) => external === isExternal).map(({ name }) => name);
}

/**
 * Throws if a project needs an external network that exists in Docker only as a placeholder, because the
 * application that owns it stays in the cluster. Compose would create the containers, but fail to start them.
 */
async function requireNetworks(plans: readonly Plan[]): Promise<void> {
  const [{ together, io }] = plans;
  const engine = DockerEngine.find(io);
  const needed = plans.flatMap((plan) => networksOf(plan, { isExternal: true }));
  if (engine === undefined || needed.length === 0) return;
  for (const owner of (await engine.labelValues(LABEL)).filter((name) => !together.includes(name))) {
    const blocked = (await engine.networks(`${LABEL}=${owner}`)).find((name) => needed.includes(name));
    if (blocked === undefined) continue;
    throw new Error(
      `Docker cannot use the network ${blocked} while "${owner}" is in the cluster. Add "${commandLine`--with ${owner}`}" to migrate both`,
    );
  }
}

/**
 * Plans the migration of one project back to Docker. `taken` names the volumes that earlier projects in the
 * same run already migrate.
 */
async function planProject(
  selected: Omit<ReturningProject, "volumes">,
  taken: readonly string[],
): Promise<Plan> {
  const { project, project: { application }, known, inventory, nodeId, root, api, io } = selected;
  const home = known.folders?.home ?? known.home;
  if (home !== undefined && home.nodeId !== nodeId) {
    throw new Error(
      `its home node is ${home.node}; run this command there, or first ${
        checkoutCommand(application.name, known.folders?.home)
      }`,
    );
  }
  const managed = await managedDirectories(selected);
  const seeded = await seededPaths(selected);
  // A global service has one replica per node, but Docker will run only one container for it. Give that
  // container the data of this node's replica.
  application.services = application.services.map((each) =>
    each.isGlobal ? onNode(each, { id: nodeId }) : each
  );
  const { names, slots } = mountedVolumes(application, nodeId);
  const ofPaths = [
    ...(await root.managedDirectories()).map(({ volume }) => volume),
    ...seededMounts({ project, known }).map(({ mount }) => mount.source),
  ];
  // Also look up the volumes that the Compose files mount. If version 0.4.0 removed the application, the list
  // of its volumes can lack one that has a custom name.
  const mounted = await selectedVolumes({ names: [...names, ...ofPaths], slots }, api);
  // Also migrate the volumes that the application owns but does not mount, but only if this machine has
  // Docker to receive them.
  const owned = DockerEngine.find(io) === undefined ? [] : inventory.filter(({ isOwned }) => isOwned);
  const wanted = new Set([...mounted, ...owned].map(({ name }) => name))
    .difference(new Set([...taken, ...returnedByOthers(selected)]));
  const leaving = { ...selected, volumes: await selectedVolumes({ names: [...wanted], slots: [] }, api) };
  await requireWholeProject(leaving, mounted.map(({ name }) => name));
  requireReadable(leaving);
  await requireOwnVolumes(leaving);
  const images = await planImages(leaving);
  await requireStopped([...managed, ...seeded], leaving).catch((cause) => {
    if (managed.length > 0 || !isMigratedBack(leaving)) throw cause;
    throw new Error("it has been migrated back already, and Docker runs it. Nothing is left to do", {
      cause,
    });
  });
  return { ...leaving, managed, seeded, images };
}

/**
 * Reports whether an earlier `down --to-docker` has removed the application, and has given Docker the data of
 * all its volumes.
 */
function isMigratedBack({ state, volumes, inventory }: ReturningProject): boolean {
  const isOutdated = (name: string) => inventory.some((each) => each.name === name && each.isOutdated);
  return state === undefined && volumes.length > 0 && volumes.every(({ name }) => isOutdated(name));
}

/**
 * Returns the names of the volumes that this project shares with other applications, and that those
 * applications migrate back to Docker, earlier or in the same command. Throws if the application that owns
 * such a volume stays in the cluster.
 */
function returnedByOthers(leaving: Omit<ReturningProject, "volumes">): string[] {
  const { project, known, inventory, together } = leaving;
  const mounts = mountsOfOthers(leaving);
  const waiting = mounts.find(({ shared }) => !shared.isOutdated && !together.includes(shared.application))
    ?.shared;
  if (waiting !== undefined) {
    throw new Error(
      `Docker's volume ${waiting.dockerVolume} is outdated until ${waiting.application} is migrated back; add "${commandLine`--with ${waiting.application}`}", ` +
        `or first run "${commandLine`hypercore stop ${project.application.name}`}", and this command for ${waiting.application}`,
    );
  }
  const outdated = inventory.filter(({ name, isOutdated }) =>
    isOutdated && !Object.hasOwn(known.folders?.outdated ?? {}, name)
  );
  return [...mounts.map(({ mount }) => mount.source), ...outdated.map(({ name }) => name)];
}

/**
 * Throws if the project cannot be migrated back as a whole, for example during a rollout. `mounted` names the
 * volumes that the Compose files mount.
 */
async function requireWholeProject(
  { project: { application }, known, state, volumes, io }: ReturningProject,
  mounted: readonly string[],
): Promise<void> {
  if (
    state === undefined && volumes.length + mounted.length === 0 &&
    !await hasDockerBlock(application.name, io)
  ) {
    throw new Error("the cluster has neither that application nor its volumes");
  }
  if (state?.status === "rolling out" || known.folders?.origins.some(({ isIncomplete }) => isIncomplete)) {
    throw new Error("a deployment of it has not finished; wait for that deployment, or repeat it");
  }
  for (const { name, volumes: used } of state?.services ?? []) {
    const left = Object.keys(used).find((each) => !each.includes("/") && !mounted.includes(each));
    if (left === undefined || application.services.some((each) => each.name === name && each.isGlobal)) {
      continue;
    }
    throw new Error(
      `its service ${name} has data in ${left}, which these Compose files do not mount; pass the same -f and --profile as when you deployed it`,
    );
  }
}

/** Throws if a volume's node is unreachable, or if two nodes have different volumes with the same name. */
function requireReadable(
  { project: { application, folder }, known, inventory, volumes }: ReturningProject,
): void {
  const taken = inventory.filter(({ name }) => volumes.some((each) => each.name === name));
  for (const [name, [{ node, mirrorNodes }, namesake]] of Map.groupBy(taken, ({ name }) => name)) {
    if (namesake !== undefined) {
      throw new Error(
        `${node!.name} and ${
          namesake.node!.name
        } each have a volume ${name}. Delete the one whose data you do not need`,
      );
    }
    if (node!.isReachable) continue;
    const remedy = known.hasHome && mirrorNodes.some(({ isReachable }) => isReachable)
      ? `Start ${
        node!.name
      }, or let a mirror take over with "${commandLine`hypercore checkout ${application.name} ${folder}`}"`
      : `Start ${node!.name}. If it is gone for good, ${adviseNodeLost(node!.name)}`;
    throw new Error(`the volume ${name} is on ${node!.name}, which is unreachable. ${remedy}`);
  }
}

/**
 * Asks for confirmation, even with `--yes`, if a running application that stays in the cluster shares a
 * network with a migrating one, or if a reverse proxy would lose routes.
 */
async function confirmBrokenConnections(leaving: ReturningProject): Promise<void> {
  const { together, api, io } = leaving;
  if (DockerEngine.find(io) === undefined) return;
  const { states } = await api.client(ClusterService).list({});
  const running = states.flatMap(({ workloads }) => workloads).flatMap((workload) => {
    const { sourceRequest: request, status } = workload;
    const application = request && owningApplication(request);
    return !application || hasEnded(workload) || status === "stopped" ? [] : { application, request };
  });
  const members = running.flatMap(({ application, request }) =>
    request.networks.map((network) => ({ application, network }))
  );
  const own = members.filter(({ application }) => together.includes(application));
  const cuts = members.filter(({ application, network }) =>
    !together.includes(application) && own.some((each) => each.network === network)
  );
  const lost = lostRoutes(running.map(({ application, request }) => ({
    owner: application,
    isMigrating: together.includes(application),
    labels: request.labels,
    networks: request.networks,
    hasHostNetwork: request.networkMode === "host",
    mountsSocket: request.mounts.some(({ type }) => type === "docker-socket"),
    hasWebPort: request.publish.map(hostPortsOf).some(hasWebPort),
  })));
  if (cuts.length + lost.length === 0) return;
  const lines = cuts.map(({ application, network }) => {
    const peer = own.find((each) => each.network === network)!.application;
    return `! "${application}" stays in the cluster, and will no longer reach "${peer}" on the network "${network}"`;
  });
  lines.push(...lost.map((each) => `! ${lostRoutesText(each, "the cluster")}`));
  const staying = [...cuts.map(({ application }) => application), ...lost.map(({ staying }) => staying)];
  const flags = new Set(staying.map((name) => commandLine`--with ${name}`));
  await confirmDespiteYes(formatLines([...new Set(lines)]), {
    ...leaving,
    reason: "--yes does not confirm disconnecting another application",
    advice: `add ${[...flags].join(" ")} to migrate them together, or confirm in a terminal`,
  });
}

/**
 * Shows the plan of a migration back to Docker. Asks for confirmation if it replaces files that the user may
 * have edited, or if clients would afterwards be sent to nodes that no longer serve the project.
 */
async function confirm(plans: readonly Plan[]): Promise<void> {
  const [first] = plans;
  const { members } = await first.api.client(ClusterAdminService).members({});
  const text = formatLines([...plans.flatMap(planLines), ...strayEntries(members, first)]);
  const consents = await Promise.all(plans.map(consentForDocker));
  const paragraphs = [
    ...consents.map((each) => consentParagraph(each)).filter(({ needsConsent }) => needsConsent),
    { text, needsConsent: /^!/m.test(text) },
  ].map((each) => ({ ...each, isOnce: true }));
  if (!await grantConsent(consents, { ...first, paragraphs })) await first.io.err(textOf(paragraphs));
}

/**
 * Returns what the user must approve before Docker builds and runs the project from its Compose files, such
 * as access to host paths. The approval is not saved for later commands.
 */
async function consentForDocker(plan: Plan): Promise<Consent> {
  const { project } = plan;
  const mountedPaths = project.localMounts.map(({ path }) => resolvePath(path));
  // If a host path is mounted both read-only and writable, ask the user to approve only the writable access.
  // A deployment stores only that approval, so the read-only access would always look new.
  const reaches = project.reaches.filter(({ kind, name }) =>
    kind !== "folder" || !name.endsWith(":ro") ||
    !project.reaches.some((other) => other.name === name.replace(/:ro$/, ":rw"))
  );
  const hostMounts = hostMountsOf({ allowances: [] }, { ...plan, services: [] });
  const consent = await reviewConsent({ ...project, reaches, mountedPaths }, { ...plan, hostMounts });
  return { ...consent, granted: undefined };
}

function planLines(
  { project, state, inventory, managed, seeded, volumes, node, together, io }: Plan,
): string[] {
  const { name, services } = project.application;
  const isUsed = (volume: string) => inventory.some((each) => each.name === volume && each.state === "used");
  const orphans = (state?.services ?? []).filter(({ name, replicas }) =>
    replicas > 0 && !services.some((each) => each.name === name)
  );
  return [
    ...together.length > 1 ? [`= migrates ${name} with the Compose files in ${project.folder}`] : [],
    ...managed.map(({ path }) =>
      `= makes ${path} a plain directory with the same files, and removes its volume`
    ),
    ...seeded.map(({ path, volume }) =>
      `! replaces ${path} with the files of the volume ${volume}; the current directory is set aside, with any edits that you made there`
    ),
    ...volumes.filter((each) => each.node !== node && isUsed(each.name)).map((each) =>
      `! copies ${each.name} from ${each.node} while the application is down; to shorten the downtime, first move its service here with "hypercore move"`
    ),
    ...DockerEngine.find(io) === undefined
      ? []
      : orphans.map((service) =>
        `! Docker will not run ${name}/${service.name}, because these Compose files do not define that service`
      ),
  ];
}
