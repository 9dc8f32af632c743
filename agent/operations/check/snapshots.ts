import { create } from "@bufbuild/protobuf";
import {
  ReplicaSchema,
  type VmSpawnRequest,
  VmSpawnRequestSchema,
  type WorkloadState,
  WorkloadStateSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { Semaphore } from "../../../runtime/lib/locks.ts";
import { slotId, slotOfVolume } from "../../../runtime/volumes/generated_names.ts";
import type { AppStore } from "../../apps/store/app_store.ts";
import { declaredCopies } from "../../apps/core/copies.ts";
import { desiredReplicas } from "../../apps/core/situation.ts";
import { shareData } from "../../apps/core/start_plan.ts";
import { observe, unavailableIds } from "../../apps/core/problems.ts";
import type { SecretRecords } from "../../cluster/secrets/secret_records.ts";
import type { BackupRecords } from "../../storage/backups/backup_records.ts";
import type { RepositoryNodes } from "../../storage/backups/repository_nodes.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { hasEnded } from "../../cluster/core/instances.ts";
import { completeRequest } from "../../cluster/core/broadcast/published_workload.ts";
import type { StoredRequests } from "../../cluster/core/contract.ts";
import type { ImageRecords } from "../../storage/images/image_records.ts";
import type { EnrolledNodes } from "../../cluster/members/enrolled_nodes.ts";
import type { PortAccessRecords } from "../../network/ports/access/records.ts";
import type { Offsite } from "../offsite/offsite.ts";
import { directoryUser, isSameUser } from "../../scheduling/placement/directory_choice.ts";
import type { DirectoryRecords } from "../../scheduling/placement/directory_records.ts";
import { decidedValue } from "../../storage/volumes/core/transactions.ts";
import type { VolumeRecords } from "../../storage/volumes/volume_records.ts";
import { namedNode, pinnedDirectories } from "../../spec/directories.ts";
import { isOfGroup } from "../../spec/service_groups.ts";
import type { ManagingNode } from "../../storage/volumes/home_node_records.ts";
import { isWithin, requestedVolumes } from "../../spec/mounts.ts";
import { replicaName } from "../../spec/replica_name.ts";
import type { NodeInfo, ReceivedMove, Snapshot, VolumeInfo, WorkloadInfo } from "./core/snapshot.ts";

/** Maximum number of nodes that are asked for their backups at once. */
const MAX_ASKED = 32;

export interface SnapshotsOptions {
  core: Pick<ClusterCore, "nodes" | "list" | "reads" | "replicas" | "find" | "headcount" | "isStopped">;
  enrolled: Pick<EnrolledNodes, "everyone" | "isDenied">;
  apps: Pick<
    AppStore,
    "names" | "rollout" | "record" | "revisions" | "groupOf" | "hasCopies" | "directories"
  >;
  requestRecords: Pick<StoredRequests, "ofNode">;
  volumeRecords: Pick<VolumeRecords, "registers" | "get" | "homes">;
  backupRecords: Pick<BackupRecords, "places" | "key">;
  repositoryNodes: Pick<RepositoryNodes, "catalogs">;
  imageRecords: Pick<ImageRecords, "get">;
  folders: Pick<DirectoryRecords, "uses">;
  offsite: Pick<Offsite, "state">;
  portAccess: Pick<PortAccessRecords, "list">;
  secrets: Pick<SecretRecords, "isOutdatedIn">;
  log: Log;
}

/** Builds snapshots of the cluster from this node's records and its view of the members. */
export class Snapshots {
  readonly #options: SnapshotsOptions;

  constructor(options: SnapshotsOptions) {
    this.#options = options;
  }

  /**
   * Returns a snapshot of the current state, without calls to other nodes. Backup times are missing until
   * {@linkcode addBackups} is called. `moves` contains the unfinished moves that nodes have reported, by node
   * id.
   */
  take(moves: ReadonlyMap<string, readonly ReceivedMove[]> = new Map()): Snapshot {
    const { core, volumeRecords, backupRecords } = this.#options;
    const offsite = this.#options.offsite.state();
    const places = Map.groupBy(backupRecords.places(), ({ volume }) => volume);
    const registers = volumeRecords.registers().map((value) =>
      decidedValue(value, value.joint?.volumes.flatMap((id) => volumeRecords.get(id) ?? []) ?? []) ?? value
    );
    const volumes = registers.filter(({ holder }) => holder !== "").map((register) => ({
      register,
      offsiteAtMs: offsite?.volumes.get(register.id),
      places: (places.get(register.id) ?? []).map(({ nodeId, damage }) => ({ nodeId, damage })),
    }));
    const listed = core.list().map((instance) => {
      // Prefer an instance that is not stopping. After a move, the old instance would otherwise hide the new
      // one if the new node is unreachable.
      const found = instance.workload.status === "stopping" ? core.find(instance.workload.id) : undefined;
      const others = found?.kind === "found" ? found.instances : [];
      return others.find(({ workload }) => workload.status !== "stopping") ?? instance;
    });
    const nodes = this.#nodes([
      ...volumes.map(({ register }) => ({ id: register.holder, name: register.holderName })),
      ...[...places.values()].flat().map(({ nodeId: id, nodeName: name }) => ({ id, name })),
      ...listed.map(({ nodeId: id, nodeName: name }) => ({ id, name })),
    ]);
    const describe = this.#describer(volumes);
    const replicas = this.#replicas();
    const globalVolumes = listed.filter(({ workload }) => workload.sourceRequest?.replica?.isGlobal)
      .flatMap(({ nodeId, workload }) => describe(workload, { nodeId }).volumes);
    const workloads = listed.flatMap(
      ({ nodeId, isLive, workload: state, predecessor }): WorkloadInfo | [] => {
        const { id, sourceRequest, status } = state;
        const template = replicas.get(id);
        replicas.delete(id);
        if (sourceRequest === undefined || sourceRequest.job !== undefined || !nodes.has(nodeId)) return [];
        if (hasEnded(state) || status === "stopping") return [];
        if (sourceRequest.replica?.isGlobal) return [];
        if ((isLive || status === "stopped") && this.#isReplaced(id, sourceRequest.replica?.application)) {
          return [];
        }
        const move = moves.get(nodeId)?.find((each) => each.id === id);
        const whole = template ?? completeRequest(state) ??
          this.#options.requestRecords.ofNode(move?.from ?? nodeId)?.instances.get(id)?.request;
        const info = {
          ...describe(state, { whole, nodeId }),
          formerNodeId: this.#formerNodeId(state),
          hasPredecessor: predecessor !== undefined,
        };
        // Include a stopped workload only if it has data on a live node. It would not be restarted if that node
        // died, but its data would be at risk like any other.
        const hasData = info.volumes.length + pinnedDirectories(info.request).length > 0;
        if (status === "stopped" && (!hasData || nodes.get(nodeId)!.life !== "live")) return [];
        if (move === undefined) return info;
        const moved = volumes.filter(({ register }) => move.volumeIds.includes(register.id));
        return { ...info, move, volumes: [...new Set([...info.volumes, ...moved])] };
      },
    );
    for (const [id, whole] of replicas) {
      if (core.isStopped(id)) continue;
      workloads.push(describe(create(WorkloadStateSchema, { id, sourceRequest: whole }), { whole }));
    }
    const homes = volumeRecords.homes.all();
    for (const each of workloads) each.directoryOwner = directoryOwner(each.request, homes);
    return {
      nowMs: Date.now(),
      homes: volumeRecords.homes.nodes().map((home) => ({
        ...home,
        project: this.#options.apps.directories.get(home.application).home,
      })),
      headcount: core.headcount,
      portAccess: this.#options.portAccess.list(),
      nodes,
      workloads,
      volumes,
      globalVolumes,
      discarded: registers.flatMap(({ name, holder, givenUpAtMs, discardedAtMs = givenUpAtMs }) =>
        holder === "" && discardedAtMs !== undefined ? { name, discardedAtMs } : []
      ),
      offsite,
    };
  }

  /**
   * Asks the live nodes that store backups of these volumes for the backup times. Rejects only if `signal`
   * aborts.
   */
  async addBackups({ nodes }: Snapshot, volumes: Iterable<VolumeInfo>, signal: AbortSignal): Promise<void> {
    const { backupRecords, repositoryNodes, log } = this.#options;
    const all = [...volumes].flatMap(({ register, places }) =>
      places.map((place) => ({ id: register.id, place }))
    );
    const calls = new Semaphore(MAX_ASKED);
    await Promise.all(Array.from(Map.groupBy(all, ({ place }) => place.nodeId), async ([nodeId, stored]) => {
      if (nodes.get(nodeId)?.life !== "live") return;
      try {
        const catalogs = await calls.run(() => repositoryNodes.catalogs(nodeId, { signal }), signal);
        const byRepository = new Map(catalogs.map(({ repository, backups }) => [repository, backups]));
        for (const { id, place } of stored) {
          const backups = byRepository.get(backupRecords.key(id)?.repository ?? "") ?? [];
          place.timesMs = backups.map(({ atMs }) => Number(atMs));
        }
      } catch (error) {
        signal.throwIfAborted();
        log.warn("cannot list the backups on a node; treating them as unreachable", {
          nodeId,
          reason: reasonOf(error),
        });
      }
    }));
  }

  /**
   * Returns the id of the unreachable node from which a workload has failed over, if the workload is in its
   * first start since that failover.
   */
  #formerNodeId({ id, status, health, generation, restarts }: WorkloadState): string | undefined {
    if (status !== "starting" && health !== "starting") return undefined;
    const found = this.#options.core.find(id);
    return (found.kind === "found" ? found.instances : []).find(({ isLive, workload }) =>
      !isLive && workload.generation < generation && workload.restarts === restarts
    )?.nodeId;
  }

  /** Reports whether a completed rollout has replaced a replica, which is about to be removed. */
  #isReplaced(id: string, application = ""): boolean {
    const { apps } = this.#options;
    const rollout = apps.rollout(application)?.value;
    const revision = rollout?.phase === "done" ? apps.revisions.get(application, rollout.serving) : undefined;
    return revision !== undefined && !desiredReplicas(revision).some((replica) => replica.id === id);
  }

  /**
   * Returns the nodes known from gossip or from the member records, plus any `mentioned` nodes that are known
   * from neither.
   */
  #nodes(mentioned: readonly { id: string; name: string }[]): Map<string, NodeInfo> {
    const { core, enrolled } = this.#options;
    const nodes = new Map<string, NodeInfo>();
    for (const { id, name } of [...mentioned, ...enrolled.everyone]) {
      const life = enrolled.isDenied(id) ? "revoked" : "unreachable";
      const free = { milliCpus: 0, memoryMib: 0 };
      nodes.set(id, { id, name, life, tags: {}, version: "", isCordoned: false, free });
    }
    for (const { id, name, isSelf, kind, life, member, header } of core.nodes()) {
      if (kind !== "hypercore") nodes.delete(id);
      if (kind !== "hypercore" || enrolled.isDenied(id)) continue;
      const { milliCpus = 0, usedMilliCpus = 0, memoryBytes = 0n, usedMemoryBytes = 0n } = header?.capacity ??
        {};
      nodes.set(id, {
        id,
        name,
        isSelf,
        life: life === "live" ? life : life === "left" || member?.status === "left" ? "left" : "unreachable",
        tags: { ...member?.tags, ...header?.tags },
        version: header?.agentVersion ?? "",
        isCordoned: header?.cordoned ?? false,
        ...member?.status === "alive" && { conditions: core.reads.conditions(id) },
        capabilities: header?.beacon?.nodeCapabilities,
        free: {
          milliCpus: Math.max(0, milliCpus - usedMilliCpus),
          memoryMib: Number((memoryBytes - usedMemoryBytes) >> 20n),
        },
      });
    }
    return nodes;
  }

  /**
   * Returns the spawn requests of the replicas that should be running, by workload id. Omits replicas that a
   * rollout has stopped or may still replace.
   */
  #replicas(): Map<string, VmSpawnRequest> {
    const { apps, core } = this.#options;
    const requests = new Map<string, VmSpawnRequest>();
    for (const application of apps.names) {
      const rollout = apps.rollout(application)?.value;
      if (rollout === undefined || apps.record(application)?.isRemoving) continue;
      const revision = apps.revisions.get(application, rollout.serving);
      const isRolling = rollout.phase === "rolling";
      for (const { id, slot, release } of desiredReplicas(revision)) {
        const { name: service, template, sticky } = release.service;
        if (rollout.completedIds.includes(id) || release.service.isGlobal) continue;
        if (rollout.suspendedIds.includes(id)) continue;
        if (isRolling && rollout.halted.some((each) => each.id === id)) continue;
        // The failed update has taken this replica out of service, and is being rolled back. Skip the replica
        // if one of the update's new replicas is still serving in its place.
        if (rollout.phase === "failed" && rollout.drainedIds.includes(id)) {
          if (!unavailableIds(release, observe(core.replicas(application), rollout)).includes(id)) continue;
        }
        const sharers = revision!.services.map((each) => each.service)
          .filter((other) => other.name !== service && shareData(template, other.template)).map((
            { name },
          ) => name);
        const place = { application, service, slot };
        const replica = { ...place, slotId: slotId(place), sticky, revision: rollout.serving, sharers };
        requests.set(
          id,
          create(VmSpawnRequestSchema, { ...template, replica: create(ReplicaSchema, replica) }),
        );
      }
    }
    return requests;
  }

  /**
   * Returns a function that converts a workload's published state to a {@linkcode WorkloadInfo}. `whole` is
   * the workload's complete spawn request, if this node has it.
   */
  #describer(
    volumes: readonly VolumeInfo[],
  ): (state: WorkloadState, known: { whole?: VmSpawnRequest; nodeId?: string }) => WorkloadInfo {
    const { apps, imageRecords, folders } = this.#options;
    const byName = Map.groupBy(volumes, ({ register }) => register.name);
    const ofSlots = Map.groupBy(byName.keys(), slotOfVolume);
    const uses = folders.uses();
    const isLoaded = new Map<string, boolean>();
    return (state, { whole, nodeId }) => {
      const published = state.sourceRequest!;
      const { replica, imageRef } = published;
      const imageDigest = published.imageDigest || (whole?.imageDigest ?? "");
      const request = { ...whole ?? published, replica, imageDigest };
      const names = new Set([...requestedVolumes(published), ...requestedVolumes(request)]);
      // Add the volumes that the replica's image declares. Only the complete request of a running replica
      // lists them.
      if (replica !== undefined && (nodeId === undefined || (names.size > 0 && state.requestIsCut))) {
        for (const name of ofSlots.get(replica.slotId) ?? []) names.add(name);
      }
      isLoaded.getOrInsertComputed(imageRef, () => imageRecords.get(imageRef) !== undefined);
      const own = [...names].flatMap((name) => {
        const named = byName.get(name) ?? [];
        return named.find(({ register }) => register.holder === nodeId) ?? named.slice(0, 1);
      });
      const group = replica && own.length > 0 ? apps.groupOf(replica) : undefined;
      // Also include the volumes that fail over together with this workload's volumes but belong to services
      // that are not running. They would otherwise be recovered on another node, or from a different point in
      // time.
      const others = group === undefined
        ? []
        : volumes.filter(({ register: { name, holder } }) =>
          holder === own[0].register.holder && !names.has(name) && isOfGroup(name, group)
        );
      const revision = replica &&
        apps.revisions.get(replica.application, apps.rollout(replica.application)?.value.serving ?? "");
      const service = revision?.services.find((each) => each.service.name === replica!.service)?.service;
      return {
        lacksCopies: service !== undefined && !revision!.copies && declaredCopies(service) === 0,
        name: replica ? replicaName(replica) : published.name || state.id,
        nodeId,
        state,
        request,
        isComplete: whole !== undefined,
        hasOutdatedSecret: state.status === "running" && (whole !== undefined || !state.requestIsCut) &&
          this.#options.secrets.isOutdatedIn(state, request),
        hasLoadedImage: imageDigest !== "" && isLoaded.get(imageRef)!,
        isProtected: imageDigest !== "" && replica !== undefined && apps.hasCopies(replica.application),
        volumes: [...own, ...others],
        directoryNodeId: pinnedDirectories(request).length === 0
          ? undefined
          : nodeId ?? uses.find((use) => isSameUser(use, directoryUser(request)))?.nodeId,
      };
    };
  }
}

function directoryOwner(request: VmSpawnRequest, homes: readonly ManagingNode[]): string | undefined {
  const pinned = pinnedDirectories(request);
  return homes.find(({ node, folders }) =>
    pinned.length > 0 && node === namedNode(request) &&
    pinned.every((each) => folders.some(({ path }) => isWithin(each, path)))
  )?.application;
}
