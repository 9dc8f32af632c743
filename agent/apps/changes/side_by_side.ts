/**
 * Decides which services of a new revision are databases, and for which `order: start-first` applies. The
 * revision stores both, so that every controller follows the same order. See core/update_order.ts.
 *
 * @module
 */
import { isDeepStrictEqual } from "node:util";
import { isOneOf } from "../../../runtime/lib/one_of.ts";
import type { AppRevision, Service, ServiceChange } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { databaseAt } from "../../../runtime/volumes/databases.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { isRunning } from "../../cluster/core/instances.ts";
import { membersBelow, UPDATE_ORDER_LEVEL } from "../../cluster/core/upgrades.ts";
import type { PeerNetwork } from "../../cluster/peer/network.ts";
import { CALL_WAIT_MS } from "../../scheduling/placement/offers.ts";
import { commonWrites, hasData, isPinned, namedNode } from "../../spec/directories.ts";
import { exclusiveShares } from "../../spec/shares.ts";
import { hasDependents, serviceExpectsTraffic } from "../../spec/traffic.ts";
import { statefulSets } from "../../storage/volumes/stateful_sets.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import { desiredReplicas, type Situation, slotIdOf } from "../core/situation.ts";
import { databasesLeftBy, type Update } from "../core/update_order.ts";
import { sharedWriteKeys } from "../validation/shared_writes.ts";

export interface SideBySideOptions extends Update {
  nodeId: string;
  core: Pick<ClusterCore, "replicas" | "nodes" | "isMember">;
  view: Pick<Situation, "declaredBy">;
  manager: Pick<WorkloadManager, "findDatabaseServers">;
  network: Pick<PeerNetwork, "peer">;
  /** Reports whether the client has sent a service's definition, and so can be asked for consent. */
  isDeployed?: (service: string) => boolean;
  signal?: AbortSignal;
}

/** Returns the two lists of the revision `target`, and why `start-first` does not apply, by service name. */
export async function findSideBySide(
  application: string,
  options: SideBySideOptions,
): Promise<Pick<AppRevision, "databases" | "sideBySide"> & { obstacles: Map<string, string> }> {
  const { serving, target, core, view, isDeployed } = options;
  const services = target.services.map(({ service }) => service);
  const slots = desiredReplicas(target).filter((each) =>
    view.declaredBy(slotIdOf(application, each)).length > 0
  );
  const hasImageVolumes = (name: string) => slots.some(({ release }) => release.service.name === name);
  const stateful = services.filter(({ name, template }) =>
    hasData(template) || exclusiveShares(template).length > 0 || hasImageVolumes(name)
  );
  const eager = services.filter(({ startFirst, stopFirst }) => startFirst && !stopFirst);
  if (membersBelow(core, UPDATE_ORDER_LEVEL).length > 0) {
    const reason = "not every node has been upgraded";
    const blocked = eager.filter((each) => stateful.includes(each));
    return { databases: [], sideBySide: [], obstacles: new Map(blocked.map(({ name }) => [name, reason])) };
  }
  const both = [...services, ...serving?.services.map(({ service }) => service) ?? []];
  const asked = stateful.filter((each) => eager.includes(each) || hasDependents(each.name, both));
  const verdicts = await Promise.all(
    asked.map((service) => isDatabase(service, { ...options, application })),
  );
  const databases = asked.filter(({ name }, at) => verdicts[at] ?? serving?.databases.includes(name));
  const inSets = statefulSets(target.services, hasImageVolumes).flat(2).map(({ release }) => release.service);
  const obstacleOf = (service: Service) => {
    const { name, template } = service;
    const before = serving?.services.find((each) => each.service.name === name)?.service;
    if (databases.includes(service)) return "it is a database";
    if (inSets.includes(service)) return "it belongs to a stateful set";
    if (exclusiveShares(template).length > 0) return "it writes to a network share";
    if (hasImageVolumes(name) || hasOwnMount(service)) {
      return "each replica has a volume or directory of its own";
    }
    if (before && !isDeepStrictEqual(storageOf(before), storageOf(service))) {
      return "its mounts, copies or node change";
    }
    if (verdicts[asked.indexOf(service)] === undefined) return "its node did not respond";
    const isAccepted = sharedWriteKeys(service).every((key) => target.sharedWrites.includes(key));
    return isAccepted || isDeployed?.(name)
      ? undefined
      : 'it must first be deployed again with "hypercore up"';
  };
  const obstacles = new Map<string, string>();
  for (const service of eager.filter((each) => stateful.includes(each))) {
    const reason = obstacleOf(service);
    if (reason !== undefined) obstacles.set(service.name, reason);
  }
  return {
    databases: databases.map(({ name }) => name),
    sideBySide: eager.map(({ name }) => name).filter((name) => !obstacles.has(name)),
    obstacles,
  };
}

/**
 * Reports whether a service's settings, or the files of one of its replicas, show that it is a database. Returns
 * undefined if the node of a replica does not respond.
 */
async function isDatabase(
  { name, template }: Service,
  { application, serving, nodeId: ownId, core, manager, network, signal }: SideBySideOptions & {
    application: string;
  },
): Promise<boolean | undefined> {
  if (template.mounts.some(({ target, readOnly }) => !readOnly && databaseAt(target, template))) {
    return true;
  }
  const replicas = core.replicas(application)
    .filter(({ workload }) => workload.sourceRequest?.replica?.service === name);
  const instance = replicas.find(({ isLive }) => isLive);
  // The volumes of a stopped replica may be unmounted, so its node would find no files.
  const isDown = !replicas.some(({ workload }) => isRunning(workload));
  if (isDown && serving?.databases.includes(name)) return true;
  if (instance === undefined) return replicas.length === 0 ? false : undefined;
  const { nodeId, workload: { id } } = instance;
  try {
    const found = nodeId === ownId
      ? await manager.findDatabaseServers([id])
      : (await network.peer(nodeId).findDatabases({ ids: [id] }, { signal, timeoutMs: CALL_WAIT_MS })).ids;
    return found.length > 0;
  } catch {
    signal?.throwIfAborted();
    return undefined;
  }
}

/** Reports whether a service writes to data that its replicas do not have in common, such as an anonymous volume. */
function hasOwnMount(service: Service): boolean {
  const common = commonWrites(service);
  return dataMounts(service).some((mount) => !mount.readOnly && !common.includes(mount));
}

/** Returns the settings whose change needs the data to itself, because the data is then converted or moved. */
function storageOf(service: Service): unknown[] {
  const { template, template: { volumeCopies, constraints } } = service;
  const mounts = dataMounts(service).map(({ type, source, readOnly }) => `${type} ${source} ${readOnly}`);
  return [mounts.sort(), volumeCopies, constraints, namedNode(template)];
}

function dataMounts({ template }: Service): Service["template"]["mounts"] {
  return template.mounts.filter((mount) => mount.type === "volume" || isPinned(mount));
}

/**
 * Returns what a plan says about the order of the services that it starts. `suggestion` names `start-first` as
 * the way to an update without a pause, for services without volumes that receive requests.
 */
export function orderTexts(
  { changes, obstacles, ...update }: Update & {
    changes: readonly ServiceChange[];
    obstacles: ReadonlyMap<string, string>;
  },
): { notes: string[]; details: string[]; suggestion?: string } {
  const notes: string[] = [], details: string[] = [], paused: string[] = [];
  for (
    const { service, service: { name, template, stopFirst, updateParallelism } } of update.target.services
  ) {
    const action = changes.find((each) => each.service === name)?.action ?? "";
    if (!isOneOf(action, ["create", "update", "recreate"])) continue;
    if (obstacles.has(name)) notes.push(`start-first has no effect on ${name}: ${obstacles.get(name)}`);
    const databases = databasesLeftBy(name, update).join(" and ");
    if (databases === "") continue;
    details.push(`${name} stops before a new image starts on the data of ${databases}`);
    if (updateParallelism > 0 && (service.replicas ?? 1) > updateParallelism) {
      notes.push(
        `all replicas of ${name} are replaced together, because a new image may migrate ${databases}`,
      );
    }
    if (serviceExpectsTraffic(service) && !hasData(template) && !stopFirst && !obstacles.has(name)) {
      paused.push(name);
    }
  }
  const suggestion = `requests to ${paused.join(" and ")} wait during this update, because a new image may ` +
    'migrate the database. If two versions can run side by side, set "deploy.update_config.order: start-first"';
  return { notes, details, suggestion: paused.length > 0 ? suggestion : undefined };
}
