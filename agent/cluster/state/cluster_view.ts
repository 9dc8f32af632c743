import { create } from "@bufbuild/protobuf";
import {
  type Node,
  NodeSchema,
  type NodesStateResponse,
  NodesStateResponseSchema,
  NodeStateResponseSchema,
  type VmSpawnResponse,
  VmSpawnResponseSchema,
  type WorkloadProof,
  type WorkloadState,
  WorkloadStateSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { domainsOverlap, publishedDomains } from "../../spec/domain.ts";
import { failoverOf } from "../../spec/failover.ts";
import { isPinned } from "../../spec/directories.ts";
import { parseIdOrName } from "../../spec/mod.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import { compete, type HostPorts, hostPortsOf, tcpPort } from "../../spec/ports.ts";
import { parseServiceName, replicaName, type ServiceName } from "../../spec/replica_name.ts";
import type { ClusterCore } from "../core/cluster_core.ts";
import { hasEnded } from "../core/instances.ts";
import type { ListedInstance, NodeSummary } from "../core/reads.ts";
import { runsOf, type ScheduleNames } from "./scheduled_runs.ts";
import type { SealedLabels } from "./sealed_labels.ts";
import { usesImage } from "../../spec/mounted_images.ts";

/** Status of a workload on an unreachable node. */
export const UNREACHABLE = "unreachable";

/** Location of a workload according to this node's view of the cluster. */
export interface Location {
  id: string;
  /** Id of the node that runs the workload; absent for this node. */
  nodeId?: string;
}

export interface ClusterViewOptions {
  /**
   * Returns the latest signed report (proof) of a local workload's resource use. The one in the node's
   * published state can be older.
   */
  ownProof: (id: string) => WorkloadProof | undefined;
  labels: Pick<SealedLabels, "open">;
  schedules: ScheduleNames;
  pools: ScheduleNames;
}

/** Answers API queries about the whole cluster from this node's view, without calls to other nodes. */
export class ClusterView {
  readonly #core: ClusterCore;
  readonly #options: ClusterViewOptions;

  constructor(core: ClusterCore, options: ClusterViewOptions) {
    this.#core = core;
    this.#options = options;
  }

  /**
   * Returns all nodes with their workloads. If a partition has led to several instances of a workload, only the highest-ranked instance is
   * listed.
   */
  list(): NodesStateResponse {
    const byNode = new Map<string, WorkloadState[]>();
    for (const { nodeId, nodeName, isLive, isSelf, workload: published, impairment } of this.#core.list()) {
      const workload = this.#options.labels.open(published);
      const workloads = byNode.getOrInsert(nodeId, []);
      const proof = isSelf ? this.#options.ownProof(workload.id) : undefined;
      const shown = proof === undefined ? workload : create(WorkloadStateSchema, { ...workload, proof });
      workloads.push(isLive ? { ...shown, ...impairment } : unreachable(workload, nodeName));
    }
    const states = this.#core.nodes().flatMap(({ id, name, header, member }) => {
      const workloads = byNode.get(id) ?? [];
      byNode.delete(id);
      if (header === undefined && workloads.length === 0) return [];
      const node = create(NodeSchema, { id, ip: member?.address.host ?? header?.node?.ip ?? "", name });
      return [{ ...(header ?? create(NodeStateResponseSchema)), node, workloads }];
    });
    // Add the nodes that gossip does not list. They are known only from the stored spawn requests of their
    // workloads.
    for (const [id, workloads] of byNode) {
      const node = create(NodeSchema, { id, name: this.nodeName(id) });
      states.push({ ...create(NodeStateResponseSchema), node, workloads });
    }
    return create(NodesStateResponseSchema, { states });
  }

  /**
   * Finds a workload by id, unique id prefix, name, or service (see {@linkcode findReplica}), and returns its highest-ranked instance.
   * A schedule stands for its latest run. Throws `invalid` for a malformed id or name, and `not-found` for an unknown or ambiguous one.
   */
  find(idOrName: string): ListedInstance {
    const service = parseServiceName(idOrName);
    const found = service ? { kind: "none" } as const : this.#core.find(parseIdOrName(idOrName));
    // An application name takes precedence over a prefix of a workload id. A client can influence workload
    // ids through its request ids, and could otherwise craft an id that captures an application's name.
    const isExact = found.kind === "found" &&
      (found.id === idOrName || found.instances[0].workload.sourceRequest?.name === idOrName);
    if (!isExact && this.isSchedule(idOrName)) return this.#latestRun(idOrName);
    if (!isExact && this.isPool(idOrName)) {
      const reason = `it is a pool; "${commandLine`hypercore list ${idOrName}`}" shows its members`;
      throw cannot(`find workload "${idOrName}"`, "not-found", reason);
    }
    const replica = !isExact
      ? findReplica(
        this.#core.list(),
        idOrName,
        (application, id) => this.#core.routePlan.isServing(application, id),
      )
      : undefined;
    if (replica !== undefined) return replica;
    switch (found.kind) {
      case "found":
        return found.instances[0];
      case "ambiguous":
        throw cannot(
          `find workload "${idOrName}"`,
          "not-found",
          `it could be any of ${found.ids.join(", ")}`,
        );
      case "none": {
        const names = service ? suggestedNames(this.#core.list(), service) : [];
        const reason = names.length === 0
          ? "no such id or name in the cluster"
          : `application "${service!.application}" has ${names.join(", ")}`;
        throw cannot(`find workload "${idOrName}"`, "not-found", reason);
      }
    }
  }

  isSchedule(idOrName: string): boolean {
    return this.#options.schedules.find(idOrName) !== undefined;
  }

  isPool(idOrName: string): boolean {
    return this.#options.pools.find(idOrName) !== undefined;
  }

  /** Returns the runs of a schedule that have not been removed, oldest first. */
  runsOf(scheduleId: string): ListedInstance[] {
    return runsOf(scheduleId, this.#core);
  }

  #latestRun(idOrName: string): ListedInstance {
    const run = this.runsOf(this.#options.schedules.find(idOrName)!.id).at(-1);
    if (run !== undefined) return run;
    const reason = `it has none; "${commandLine`hypercore list ${idOrName}`}" shows when the next one is due`;
    throw cannot(`find a run of schedule "${idOrName}"`, "not-found", reason);
  }

  /**
   * Finds a workload like {@linkcode ClusterView.find}. If its node is unreachable or the workload is
   * stalled, returns the workload with that status, and the node. Otherwise, returns undefined.
   */
  unreachable(idOrName: string): { workload: WorkloadState; node: Node } | undefined {
    const { isLive, nodeId, nodeName, workload: published, impairment } = this.find(idOrName);
    if (isLive && impairment?.status !== "stalled") return undefined;
    const workload = this.#options.labels.open(published);
    return {
      workload: isLive ? { ...workload, ...impairment } : unreachable(workload, nodeName),
      node: create(NodeSchema, { id: nodeId, name: nodeName }),
    };
  }

  /** Locates a workload by id, unique id prefix or name. Throws like {@linkcode ClusterView.find}. */
  locate(idOrName: string): Location {
    const { isSelf, nodeId, workload } = this.find(idOrName);
    return { id: workload.id, nodeId: isSelf ? undefined : nodeId };
  }

  /**
   * Returns the spawn response for an existing workload, so that retries of a spawn are idempotent; undefined if the workload does
   * not exist.
   */
  spawned(id: string): VmSpawnResponse | undefined {
    const found = this.#core.find(id);
    if (found.kind !== "found" || found.id !== id) return undefined;
    const { workload: { url }, nodeName } = found.instances[0];
    return create(VmSpawnResponseSchema, { id, url, node: nodeName });
  }

  /**
   * Returns a workload with a domain that overlaps `domain`, even if the workload's node is unreachable.
   * Ignores replicas, because their domains belong to the application.
   */
  atDomain(domain: string): ListedInstance | undefined {
    return this.#core.list().find(({ workload: { sourceRequest } }) => {
      return sourceRequest !== undefined && sourceRequest.replica === undefined &&
        publishedDomains(sourceRequest).some((each) => domainsOverlap(each, domain));
    });
  }

  /** Returns the workload that uses a volume, even if its node is unreachable. Ignores workloads that have ended. */
  withVolume(volume: string, { ignoresBorrowers = false } = {}): ListedInstance | undefined {
    return this.#core.list().find(({ workload }) => {
      const { sourceRequest } = workload;
      if (ignoresBorrowers && sourceRequest?.job?.borrowedVolumes.includes(volume)) return false;
      return sourceRequest !== undefined && !hasEnded(workload) &&
        requestedVolumes(sourceRequest).includes(volume);
    });
  }

  /** Returns the names of the workloads that run an image with this digest. Ignores workloads that have ended. */
  usersOf(imageDigest: string): string[] {
    return this.#core.list().flatMap(({ workload }) => {
      const { id, sourceRequest: request } = workload;
      if (!usesImage(request, imageDigest) || hasEnded(workload)) return [];
      return [request.replica ? replicaName(request.replica) : request.name || id];
    });
  }

  /**
   * Returns the workload that uses a host port, even if its node is unreachable. Ignores workloads that have ended. Also ignores
   * replicas, because their ports belong to the application.
   *
   * With `isPublished`, considers only ports that a workload uses exclusively. Otherwise, also considers HTTP ports that several
   * workloads share through the proxy.
   */
  atPort(wanted: HostPorts, { isPublished }: { isPublished: boolean }): ListedInstance | undefined {
    return this.#core.list().find(({ workload }) => {
      const { sourceRequest } = workload;
      if (sourceRequest === undefined || sourceRequest.replica !== undefined || hasEnded(workload)) {
        return false;
      }
      const { publish, ownPorts, ports } = sourceRequest;
      const shared = isPublished ? [] : Object.keys(ports).map(Number);
      return [...publish.map(hostPortsOf), ...[...ownPorts, ...shared].map(tcpPort)]
        .some((held) => compete(wanted, held));
    });
  }

  /** Returns the id of the node with this name or id. Throws `not-found`. */
  nodeId(node: string): string {
    return this.node(node).id;
  }

  /** Returns the node with this name or id. Throws `not-found`. */
  node(node: string): NodeSummary {
    const nodes = this.#core.nodes();
    const found = nodes.find(({ id }) => id === node) ?? nodes.find(({ name }) => name === node);
    if (found !== undefined) return found;
    throw cannot(`find node "${node.slice(0, 128)}"`, "not-found", "no node has this name or id");
  }

  nodeName(nodeId: string): string {
    return this.#core.nodeName(nodeId) ?? nodeId;
  }
}

/**
 * Returns a workload's state with the status {@linkcode UNREACHABLE}. A workload with unmirrored volumes or
 * with data in bind-mounted host directories cannot run on another node, so its `reason` says that it waits
 * for the unreachable node.
 */
function unreachable(workload: WorkloadState, nodeName: string): WorkloadState {
  const { sourceRequest } = workload;
  if (workload.mirrored && failoverOf(workload).failsOver) {
    const reason =
      `node "${nodeName}" does not respond, but may still be running it; "hypercore events" shows whether it fails over`;
    return create(WorkloadStateSchema, { ...workload, status: UNREACHABLE, reason, reasonCode: "" });
  }
  const isWaiting = sourceRequest !== undefined &&
    (requestedVolumes(sourceRequest).length > 0 || sourceRequest.mounts.some(isPinned));
  return create(WorkloadStateSchema, {
    ...workload,
    status: UNREACHABLE,
    ...isWaiting && { reason: `waits for node "${nodeName}": its data is there`, reasonCode: "" },
  });
}

/** Maximum number of services or replicas in an error message. */
const MAX_NAMES_SHOWN = 16;

/** Reports whether a replica of an application receives requests. */
type IsServing = (application: string, id: string) => boolean;

/**
 * Finds a replica by name. Returns undefined if none matches.
 *
 * - `APP/SERVICE.N` selects replica N of the service.
 * - `APP/SERVICE` selects the best replica of the service; see {@linkcode isBetter}.
 * - `APP` selects the best replica of the application's only service. Throws `not-found` if the application has several services.
 */
export function findReplica(
  listed: readonly ListedInstance[],
  text: string,
  isServing: IsServing,
): ListedInstance | undefined {
  const name: Partial<ServiceName> = parseServiceName(text) ?? { application: text };
  const found = listed.filter(({ workload }) => {
    const replica = workload.sourceRequest?.replica;
    return replica !== undefined && replica.application === name.application &&
      (name.service === undefined || replica.service === name.service) &&
      (name.slot === undefined || replica.slot === name.slot);
  });
  const services = new Set(found.map(({ workload }) => workload.sourceRequest!.replica!.service));
  if (services.size > 1) {
    const names = suggestedNames(listed, { application: text }).join(", ");
    const reason = `name one of its services, ${names}`;
    throw cannot(`use application "${text}" as a workload`, "not-found", reason);
  }
  const [first, ...others] = found;
  return others.reduce((best, each) => isBetter(each, best, isServing) ? each : best, first);
}

/**
 * Returns alternatives to suggest for a replica name that does not exist: the replicas of the same service or, if there are none,
 * the services of the same application.
 */
export function suggestedNames(
  listed: readonly ListedInstance[],
  { application, service }: Pick<ServiceName, "application"> & Partial<ServiceName>,
): string[] {
  const replicas = listed.flatMap(({ workload }) => workload.sourceRequest?.replica ?? [])
    .filter((replica) => replica.application === application);
  const siblings = replicas.filter((replica) => replica.service === service);
  const names = siblings.length > 0
    ? siblings.map(replicaName)
    : replicas.map((replica) => `${application}/${replica.service}`);
  return [...new Set(names)].sort().slice(0, MAX_NAMES_SHOWN);
}

/**
 * Returns whether replica `a` is preferred to replica `b`. The criteria are, in this order: a reachable node,
 * a better status, receiving requests, and a lower slot number. During an update, the old and the new replica
 * of a slot can both be healthy.
 */
function isBetter(a: ListedInstance, b: ListedInstance, isServing: IsServing): boolean {
  const [rankA, rankB] = [a, b].map(({ isLive, workload }) =>
    (isLive ? 8 : 0) + 2 * usability(workload) +
    Number(isServing(workload.sourceRequest!.replica!.application, workload.id))
  );
  if (rankA !== rankB) return rankA > rankB;
  return a.workload.sourceRequest!.replica!.slot < b.workload.sourceRequest!.replica!.slot;
}

function usability(workload: WorkloadState): number {
  if (workload.status !== "running") return hasEnded(workload) ? 0 : 1;
  return workload.health === "" || workload.health === "healthy" ? 3 : 2;
}
