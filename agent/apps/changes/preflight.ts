import { create } from "@bufbuild/protobuf";
import { isOneOf } from "../../../runtime/lib/one_of.ts";
import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import {
  type AppRevision,
  type Plan,
  type Service,
  type SharedData,
  SharedDataSchema,
  type TakeOver,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import {
  type DatabaseMount,
  PreviewRequestSchema,
  type PreviewResponse,
} from "../../../proto/gen/hypercore/v1/peer_pb.ts";
import { parseReference } from "../../../runtime/image/reference.ts";
import { cannot, reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { slotOfVolume } from "../../../runtime/volumes/generated_names.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { hasEnded, isServing } from "../../cluster/core/instances.ts";
import { MAX_ASKED } from "../../cluster/core/limits.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import { ownerOfImage } from "../../storage/images/built_images.ts";
import type { PeerNetwork } from "../../cluster/peer/network.ts";
import { couldTake } from "../../scheduling/placement/offer_ranking.ts";
import { CALL_WAIT_MS, withoutSecrets } from "../../scheduling/placement/offers.ts";
import type { Eligibility, Placer } from "../../scheduling/placement/placer.ts";
import { hasPlacement, pinnedDirectories } from "../../spec/directories.ts";
import { parseStored, type WorkloadSpec } from "../../spec/mod.ts";
import { joinedService } from "../../spec/namespaces.ts";
import type { FreeCapacity } from "../core/packing.ts";
import { type Usage, usageOf } from "../../workloads/admission.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import { newId } from "../../workloads/mod.ts";
import type { AppStore } from "../store/app_store.ts";
import type { StoredRevision } from "../store/revisions.ts";
import { withoutVolumes } from "../../scheduling/placement/volume_nodes.ts";
import { specOf } from "../core/addresses.ts";
import {
  failoverProblem,
  failoverWarning,
  type ManagedProject,
  needsOfNode,
} from "../managed_directories/core/failover_blockers.ts";
import {
  atSources,
  planAtSources,
  planRollingCapacity,
  type Predecessor,
  type RollingCapacityPlan,
  type Successor,
} from "../core/rolling_capacity.ts";
import { rejectSharedDatabase, sharedWrites } from "../validation/shared_writes.ts";
import { desiredReplicas, type Situation } from "../core/situation.ts";
import {
  ailingPrimary,
  blockingReplicas,
  followsDirectories,
  replicaRequest,
  shareFiles,
} from "../core/start_plan.ts";
import { takeOverNodes, withoutPorts } from "../validation/take_over.ts";
import { laneCount, paceOf } from "../core/update_pace.ts";
import type { LeftGroup } from "../home_node/left_volumes.ts";
import type { ImageVolume } from "./image_volumes.ts";
import { findSideBySide, type SideBySideOptions } from "./side_by_side.ts";
import { findSingleWorkers } from "./single_workers.ts";

export interface PreflightOptions {
  nodeId: string;
  store: Pick<AppStore, "directories" | "rollout" | "revisions">;
  core: Pick<ClusterCore, "nodes" | "replicas" | "isMember">;
  view: Pick<Situation, "absentPrimary" | "isLive" | "declaredBy">;
  placer: Pick<Placer, "eligibility">;
  manager: Pick<WorkloadManager, "preview" | "findListeners" | "findDatabaseServers">;
  network: Pick<PeerNetwork, "peer">;
}

/** A revision to check. `action` is used at the start of error messages. */
interface Subject extends Pick<StoredRevision, "key" | "value">, Pick<SideBySideOptions, "isDeployed"> {
  action: string;
  signal?: AbortSignal;
  isDryRun?: boolean;
  takeOver?: TakeOver;
  /**
   * Host paths of bind mounts that the client will create or allow before it deploys. A dry run does not
   * check that they exist. See `DeployRequest.pending_paths`.
   */
  pendingPaths?: readonly string[];
  /**
   * Grants, such as "host-network", that the client will give the application before it deploys. A dry run
   * assumes that they exist. See `DeployRequest.pending_grants`.
   */
  pendingGrants?: readonly string[];
  /** The name of the node on which each service should start, by service name. */
  sourceNodes?: ReadonlyMap<string, string>;
  /** Set if the deployed project's directory is a managed directory with mirrors. */
  managed?: ManagedProject;
  /** The volumes that will be moved before the rollout. */
  left?: readonly LeftGroup[];
  /** The volumes that only the images of the new replicas declare, and that should have mirrors. */
  imageVolumes?: readonly ImageVolume[];
}

/** A replica that the rollout would start. */
interface Start extends Pick<Successor, "id" | "service" | "slot" | "lanes" | "keptNodeIds"> {
  /** Id of the old replica that the new one replaces. */
  formerId?: string;
  eligibility: Eligibility;
  /** Whether the replica's data has yet to reach the node on which it starts, by a failover or a move. */
  awaitsData: boolean;
}

/**
 * The replicas that a rollout would start and replace. `ending` lists those of the `replaced` replicas that
 * stop during the rollout, so that their capacity becomes available to it.
 */
interface RolloutChanges {
  starts: Start[];
  replaced: ListedInstance[];
  ending: ListedInstance[];
  /**
   * The old replicas that must stop before their replacements start, each when its turn comes in a rolling
   * update.
   */
  yielding: ListedInstance[];
}

/** What a revision stores for its rollout, besides the nodes of the replicas. See `AppRevision`. */
interface RolloutOrder {
  sharedData: SharedData[];
  order: Pick<AppRevision, "singleWorkers" | "databases" | "sideBySide">;
  /** Why `start-first` does not apply, by service name. */
  obstacles: ReadonlyMap<string, string>;
}

/** Finds out whether the new replicas of a revision can start, before anything changes. See docs/explanations/applications.md. */
export class Preflight {
  readonly #options: PreflightOptions;

  constructor(options: PreflightOptions) {
    this.#options = options;
  }

  /**
   * Checks a revision before its rollout. Returns where the new replicas fit, which old services' data they
   * use, and warnings about nodes that do not respond or cannot open a port. Throws `RuntimeError` if no node
   * accepts a replica, if the replicas do not all fit, or if several would write to a database's directory.
   */
  async check(
    application: string,
    subject: Subject,
  ): Promise<RollingCapacityPlan & RolloutOrder & { warnings: string[] }> {
    const idle = subject.value.services.find(({ service, nodes }) =>
      service.isGlobal && !service.isDisabled && nodes.length === 0 &&
      joinedService(service.template) === undefined
    );
    if (idle !== undefined) {
      throw cannot(
        subject.action,
        "precondition",
        `service "${idle.service.name}": no schedulable node meets its constraints`,
      );
    }
    const failoverWarnings = await this.#checkFailover(application, subject);
    const { value: revision, action, signal } = subject;
    const { store } = this.#options;
    const serving = store.revisions.get(application, store.rollout(application)?.value.serving ?? "");
    const [singleWorkers, { obstacles, ...lists }] = await Promise.all([
      findSingleWorkers(application, { ...this.#options, revision, signal }),
      findSideBySide(application, { ...subject, ...this.#options, serving, target: revision }),
    ]);
    const order = { singleWorkers, ...lists };
    const turnover = await this.#turnover(application, { ...subject, value: { ...revision, ...order } });
    if (turnover.starts.length === 0) {
      return {
        plannedNodes: {},
        volumeNodes: {},
        forcedOrders: {},
        sharedData: [],
        order,
        obstacles,
        warnings: failoverWarnings,
      };
    }
    const nodes = this.#options.core.nodes().filter((node) => couldTake(node) && node.kind === "hypercore");
    const names = new Map(nodes.map(({ id, name }) => [id, name]));
    const pinned = subject.takeOver ? this.#pinHere(turnover.starts) : {};
    const scarcestFirst = newReplicas(turnover.starts, subject).map(({ nodeIds }) => nodeIds)
      .sort((a, b) => a.length - b.length);
    // List the nodes to ask whether they can support this deployment. Include the nodes that will run no
    // replica, because every node opens the application's host ports.
    const unasked = [...new Set([...scarcestFirst.flat(), ...names.keys()])].filter((id) => names.has(id));
    const freeCapacities = new Map<string, FreeCapacity>();
    const usedMib: Record<string, number> = {};
    const warned: { name: string; text: string }[] = [];
    const shared = new Map<string, SharedData>();
    const takeOver = subject.isDryRun ? subject.takeOver : undefined;
    const nameOf = (id: string) => names.get(id)!;
    for (;;) {
      await Promise.all(
        unasked.splice(0, MAX_ASKED).map(async (nodeId) => {
          const { capacity, usedMemoryMib, sharedData = [], databases = [], warnings } = await this.#survey(
            nodeId,
            {
              ...turnover,
              vacatedPorts: nodeId === this.#options.nodeId ? takeOver?.ports ?? [] : [],
              pendingPaths: nodeId === this.#options.nodeId && subject.isDryRun ? subject.pendingPaths : [],
              pendingGrants: subject.isDryRun ? subject.pendingGrants : [],
              imageVolumes: subject.imageVolumes,
              signal,
            },
          );
          for (const { service, found } of databases) rejectSharedDatabase(service, { found, action });
          if (capacity !== undefined) freeCapacities.set(nodeId, capacity);
          // Take the measured memory use of the replicas into account, unless all old replicas stop before
          // the new ones start. Such an update adds no load, and may be the fix for a node that is out of
          // memory.
          if (turnover.ending.length < turnover.replaced.length) Object.assign(usedMib, usedMemoryMib);
          for (const each of sharedData) shared.set(`${each.service} ${each.earlierService}`, each);
          warned.push(...warnings.map((text) => ({ name: names.get(nodeId)!, text })));
        }),
      );
      const replicas = newReplicas(turnover.starts, { ...subject, usedMib }).map((each) => ({
        ...each,
        nodeIds: each.nodeIds.filter((id) => freeCapacities.has(id)),
      }));
      // List the old replicas that could be stopped to free capacity for the new ones, but only once all
      // nodes have reported their free capacity. A node that was not asked yet may have enough for all new
      // replicas.
      const predecessors = unasked.length > 0
        ? []
        : this.#predecessors(application, { ...turnover, usedMib });
      const cluster = { freeCapacities, predecessors, nameOf };
      const plan = planAtSources(replicas, { ...cluster, sourceNodes: subject.sourceNodes }) ??
        planRollingCapacity(replicas, cluster);
      if ("plannedNodes" in plan) {
        const target = { application, freeCapacities, nameOf, nodeId: this.#options.nodeId };
        const near = takeOver &&
          (takeOverNodes(atSources(replicas, { nameOf, sourceNodes: subject.sourceNodes }), target) ??
            takeOverNodes(replicas, target));
        const plannedNodes = { ...plan.plannedNodes, ...pinned };
        return {
          ...plan,
          plannedNodes,
          volumeNodes: near ?? plan.volumeNodes,
          sharedData: [...shared.values()],
          order,
          obstacles,
          warnings: [...failoverWarnings, ...combined(warned)],
        };
      }
      if (unasked.length === 0) throw cannot(subject.action, "exhausted", plan.problem);
    }
  }

  /**
   * For a dry run, checks whether the revision would still be accepted if building changed the images of all
   * services that are built. Returns a warning if not. The dry run builds nothing, so it cannot know which
   * images will really change.
   */
  async checkRebuilds(application: string, subject: Subject & Pick<Plan, "changes">): Promise<string[]> {
    const { value, changes } = subject;
    const built = value.services.filter(({ service }) =>
      ownerOfImage(parseReference(service.template.imageRef)) !== undefined &&
      changes.some((change) =>
        change.service === service.name && !isOneOf(change.action, ["create", "update", "recreate"])
      )
    );
    if (built.length === 0) return [];
    const services = value.services.map((release) =>
      built.includes(release) ? { ...release, replicaIds: release.replicaIds.map(() => newId()) } : release
    );
    try {
      await this.check(application, { ...subject, value: { ...value, services } });
      return [];
    } catch (error) {
      if (!(error instanceof RuntimeError)) throw error;
      return [`if the build changes the images: ${error.message}`];
    }
  }

  /**
   * Returns warnings about the services that ask for mirrors, but need a path, device or privilege that no
   * other node provides. Throws `precondition` if a directory of this node would prevent a project in a managed
   * directory from ever failing over.
   */
  async #checkFailover(
    application: string,
    { managed, key, value, action, signal }: Subject,
  ): Promise<string[]> {
    const { store, core, nodeId } = this.#options;
    const isNew = !store.directories.get(application).volumes.some(({ volume }) =>
      volume === managed?.volume
    );
    const problem = managed && failoverProblem(managed, { isNew });
    if (problem !== undefined) throw cannot(action, "precondition", problem);
    const active = value.services.filter(({ service }) => !service.isDisabled);
    const needy = active.filter(({ service }) =>
      Math.max(value.copies ?? 0, service.template.volumeCopies) > 1 && !service.isGlobal &&
      !hasPlacement(service.template) && needsOfNode(service).length > 0
    );
    if (needy.length === 0) return [];
    const requests = needy.map((release) => {
      const replica = { id: "", slot: 1, release };
      const request = replicaRequest(replica, { application, revision: key, value });
      return withoutSecrets(withoutVolumes(request));
    });
    const others = core.nodes().filter(({ id, life }) => id !== nodeId && life !== "left");
    const question = { requests, starts: [], replaced: [], ending: [], yielding: [], signal };
    // Ask the other nodes whether they could run these services after a failover. If a node is not asked or
    // does not respond, assume that it could.
    const answers = await Promise.all(
      others.map((node, at) =>
        at < MAX_ASKED && couldTake(node)
          ? this.#ask(node.id, question).catch(() => signal?.throwIfAborted())
          : undefined
      ),
    );
    const services = active.map(({ service }) => service);
    return needy.flatMap(({ service }, at) => {
      const verdicts = answers.map((answer) => answer?.verdicts[at]);
      return failoverWarning(service, { application, services, verdicts }) ?? [];
    });
  }

  async #turnover(
    application: string,
    { key, value, action, left, signal }: Subject,
  ): Promise<RolloutChanges> {
    const { store, core, placer, view } = this.#options;
    const { serving = "", servingIds = [], completedIds = [] } = store.rollout(application)?.value ?? {};
    const instances = core.replicas(application);
    const desired = desiredReplicas(value);
    const served = store.revisions.get(application, serving);
    const earlier = desiredReplicas(served);
    const templates = new Map(earlier.map(({ id, release }) => [id, release.service.template]));
    const known = new Set([...servingIds, ...completedIds, ...instances.map(({ workload }) => workload.id)]);
    const replaced = instances.filter(({ workload }) => !desired.some(({ id }) => id === workload.id));
    const ending = new Set(
      replaced.filter(({ workload }) => !templates.has(workload.id) && !isServing(workload)),
    );
    const wanted = desired.map(({ release }) => release.service.template);
    const starts: Start[] = [];
    const yielding: ListedInstance[] = [];
    for (const replica of desired.filter(({ id }) => !known.has(id))) {
      const service = replica.release.service;
      rejectSharedDatabase(service, { action });
      const request = replicaRequest(replica, { application, revision: key, value });
      const lanes = laneCount(service.name, { serving: served, target: value });
      const pace = paceOf(service, { lanes });
      for (
        const instance of blockingReplicas(replica, {
          application,
          others: replaced,
          templates,
          serving: served,
          target: value,
          isRolled: pace !== undefined,
        })
      ) {
        ending.add(instance);
      }
      const before = replaced.find(({ workload: { id, sourceRequest } }) =>
        templates.has(id) && sourceRequest?.replica?.slotId === request.replica!.slotId
      );
      if (before && pace?.stopFirst) yielding.push(before);
      const lostNodeId = before
        ? undefined
        : ailingPrimary(service.template, { view, instances, templates: wanted });
      const moving = left?.find(({ slotIds }) => slotIds.includes(request.replica!.slotId));
      const eligibility = await placer.eligibility(request, {
        ...lostNodeId !== undefined && { lostNodeId, exclude: new Set([lostNodeId]) },
        to: before && followsDirectories(replica, templates.get(before.workload.id)!)
          ? before.nodeId
          : replica.node?.id,
        ...moving && { dataFrom: moving.from, to: moving.to },
        // Placement policies do not count the workload with this id. Pass the old replica's id if the old
        // replica stops before the new one starts, so that the two are not counted together.
        id: before && (ending.has(before) || pace?.stopFirst) ? before.workload.id : replica.id,
        signal,
      }).catch((error) => {
        throw serviceError(error, { service, action });
      });
      starts.push({
        id: replica.id,
        slot: replica.slot,
        lanes,
        service,
        eligibility,
        keptNodeIds: instances.filter(({ workload }) =>
          replica.release.replicaIds.includes(workload.id) && !hasEnded(workload)
        ).map(({ nodeId }) => nodeId),
        formerId: before?.workload.id,
        awaitsData: lostNodeId !== undefined || moving !== undefined,
      });
    }
    return { starts, replaced, ending: [...ending], yielding };
  }

  /**
   * In a migration from Docker, keeps the replicas that bind-mount host directories with data on this node,
   * where that data is. Returns a map from their ids to this node's id.
   */
  #pinHere(starts: readonly Start[]): Record<string, string> {
    const { nodeId, core } = this.#options;
    const others = core.nodes().filter(({ id }) => id !== nodeId);
    const pinned = starts.filter(({ service: { isGlobal, template }, slot }) =>
      !isGlobal && pinnedDirectories(template).length > 0 && (slot === 1 || !template.onePerNode)
    );
    for (const { eligibility } of pinned) {
      for (const { id } of others) eligibility.refuse(id, "the data of its bind mounts is on another node");
    }
    return Object.fromEntries(pinned.map(({ id }) => [id, nodeId]));
  }

  /**
   * Returns the old replicas that a rollout will replace and that are still running, so that their nodes
   * still count their resources as used.
   */
  #predecessors(
    application: string,
    { replaced, ending, usedMib }: RolloutChanges & Measured,
  ): Predecessor[] {
    const { store } = this.#options;
    const releases = store.revisions.list(application).flatMap(({ value }) => value.services);
    return replaced.filter((instance) => !ending.includes(instance)).flatMap(({ nodeId, workload }) => {
      const release = releases.find(({ replicaIds }) => replicaIds.includes(workload.id));
      if (
        release === undefined || hasEnded(workload) ||
        isOneOf(workload.status, ["stopping", "stopped", "sleeping"])
      ) return [];
      const slot = release.replicaIds.indexOf(workload.id) + 1;
      return {
        service: release.service.name,
        slot,
        nodeId,
        usage: expectedUsage(parseStored(release.service.template), usedMib?.[workload.id]),
      };
    });
  }

  /**
   * Asks a node whether it would accept the new replicas. For each replica that it rejects, removes the node
   * from that replica's candidates. `capacity` in the result is absent if the node does not respond.
   */
  async #survey(
    nodeId: string,
    options: RolloutChanges & Pick<Subject, "pendingPaths" | "pendingGrants" | "imageVolumes" | "signal"> & {
      vacatedPorts: readonly number[];
    },
  ): Promise<
    {
      capacity?: FreeCapacity;
      usedMemoryMib?: Record<string, number>;
      sharedData?: SharedData[];
      databases?: { service: Service; found: DatabaseMount[] }[];
      warnings: string[];
    }
  > {
    const { starts, signal } = options;
    const own = starts.filter(({ service }) => !service.isGlobal || service.template.node === nodeId);
    const services = [...Map.groupBy(own, ({ service }) => service).values()];
    const requests = services.map(([{ eligibility }]) =>
      withoutPorts(withoutSecrets(eligibility.request), options.vacatedPorts)
    ).map((request) => ({
      ...request,
      mounts: request.mounts.filter(({ type, source }) =>
        type !== "bind" || !options.pendingPaths?.includes(source)
      ),
    }));
    try {
      const answer = await this.#ask(nodeId, { ...options, requests });
      const warnings: string[] = [];
      const sharedData: SharedData[] = [];
      for (const [at, replicas] of services.entries()) {
        const { refusal, portRefusal, servicesOnSameData } = answer.verdicts[at];
        const service = replicas[0].service.name;
        for (const earlierService of servicesOnSameData) {
          if (this.#isEvident(replicas[0].eligibility.request, earlierService)) continue;
          sharedData.push(create(SharedDataSchema, { service, earlierService }));
        }
        const reason = refusal || portRefusal;
        if (reason !== "") replicas.forEach(({ eligibility }) => eligibility.refuse(nodeId, reason));
        if (portRefusal !== "") {
          warnings.push(`clients will not reach "${replicas[0].service.name}" there: ${portRefusal}`);
        }
      }
      const databases = services.map(([{ service }], at) => ({
        service,
        found: answer.verdicts[at].databases,
      }));
      const { usedMemoryMib } = answer;
      return { capacity: freeCapacityOf(answer), usedMemoryMib, sharedData, databases, warnings };
    } catch (error) {
      signal?.throwIfAborted();
      for (const { eligibility } of starts) eligibility.refuse(nodeId, reasonOf(error));
      return { warnings: [`nothing was checked there: ${reasonOf(error)}`] };
    }
  }

  /**
   * Returns whether a spawn request obviously shares files with all replicas of a service, because it uses
   * the same volume names or host paths.
   */
  #isEvident(request: VmSpawnRequest, service: string): boolean {
    return this.#options.core.replicas(request.replica!.application)
      .filter(({ workload }) => workload.sourceRequest?.replica?.service === service)
      .every(({ workload }) => shareFiles(request, workload.sourceRequest!));
  }

  #ask(
    nodeId: string,
    { requests, starts, replaced, ending, yielding, pendingGrants, imageVolumes = [], signal }:
      & RolloutChanges
      & Pick<Subject, "pendingGrants" | "imageVolumes" | "signal">
      & {
        requests: VmSpawnRequest[];
      },
  ): Promise<PreviewResponse> {
    const { manager, network } = this.#options;
    const idsOf = (instances: ListedInstance[]) =>
      instances.filter((instance) => instance.nodeId === nodeId).map(({ workload }) => workload.id);
    // A node cannot know the settings of a group whose volumes it does not have yet.
    const slotIds = starts.filter(({ awaitsData }) => !awaitsData)
      .map(({ eligibility }) => eligibility.request.replica!.slotId);
    const ownVolumes = imageVolumes.filter((volume) =>
      (volume.nodeId ?? nodeId) === nodeId && slotIds.includes(slotOfVolume(volume.name)!)
    );
    const question = create(PreviewRequestSchema, {
      requests: requests.map((request) => {
        const own = [...ending, ...yielding].filter(({ workload }) =>
          workload.sourceRequest?.replica?.service === request.replica!.service
        );
        return { ...request, node: "", workloadId: idsOf(own).at(0) ?? "" };
      }),
      replacedIds: idsOf(replaced),
      endingIds: idsOf(ending),
      comparesMounts: true,
      findsDatabases: starts.some(({ service }) => sharedWrites(service).length > 0),
      imageVolumes: ownVolumes.map(({ name }) => name),
    });
    if (nodeId === this.#options.nodeId) return manager.preview(question, pendingGrants);
    return network.peer(nodeId).preview(question, { signal, timeoutMs: CALL_WAIT_MS });
  }
}

/**
 * Returns the new replicas, each with the nodes that can still run it. Throws if all nodes have rejected a
 * replica.
 */
function newReplicas(starts: readonly Start[], { action, usedMib }: Subject & Measured): Successor[] {
  return starts.map(({ service, eligibility, formerId = "", ...rest }) => {
    const needs = expectedUsage(specOf(service), usedMib?.[formerId]);
    try {
      return {
        ...rest,
        service,
        needs,
        nodeIds: eligibility.nodeIds(),
        preferenceOf: eligibility.preferenceOf,
      };
    } catch (error) {
      throw serviceError(error, { service, action });
    }
  });
}

interface Measured {
  /** Measured memory use of the replaced replicas in MiB, by workload id. */
  usedMib?: Readonly<Record<string, number>>;
}

/**
 * Returns the resources that a replica is expected to use, assuming at least the memory use that was measured
 * for it or its predecessor.
 */
function expectedUsage(spec: WorkloadSpec, usedMib = 0): Usage {
  const usage = usageOf([spec]);
  const usedBytes = Math.min(usedMib * 2 ** 20, spec.usesFreeMemory ? Infinity : spec.memoryBytes);
  return { ...usage, memoryBytes: Math.max(usage.memoryBytes, usedBytes) };
}

function freeCapacityOf(answer: PreviewResponse): FreeCapacity {
  const { freeMilliCpus: milliCpus, freeWorkloads: workloads, freeAddresses: addresses = workloads } = answer;
  return {
    milliCpus,
    memoryBytes: Number(answer.freeMemoryBytes),
    workloads,
    addresses,
    addressRemedy: answer.addressRemedy,
  };
}

/** Merges identical warnings from several nodes into one line that starts with the nodes' names. */
function combined(warnings: readonly { name: string; text: string }[]): string[] {
  return Array.from(
    Map.groupBy(warnings, ({ text }) => text),
    ([text, all]) => `${all.map(({ name }) => name).sort().join(", ")}: ${text}`,
  ).sort();
}

function serviceError(error: unknown, { service, action }: { service: Service; action: string }): unknown {
  if (!(error instanceof RuntimeError)) return error;
  return cannot(
    action,
    error.code,
    `service "${service.name}": ${error.tag === "unplaced" ? error.reason : error.message}${
      service.isGlobal ? "; or exclude the node by a placement constraint" : ""
    }`,
  );
}
