import type { Service, ServiceRelease } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { HomeService } from "../../../proto/gen/hypercore/v1/home_pb.ts";
import { cannot, reasonOf } from "../../../runtime/lib/errors.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { slotId, slotOfVolume } from "../../../runtime/volumes/generated_names.ts";
import { NO_TIMEOUT } from "../../cluster/peer/client.ts";
import type { PeerNetwork } from "../../cluster/peer/network.ts";
import type { RecordSync } from "../../cluster/records/record_sync.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { hasEnded } from "../../cluster/core/instances.ts";
import { adviseNodeLost } from "../../spec/advice.ts";
import { commonDirectory, namedNode, pinnedDirectories } from "../../spec/directories.ts";
import { isWithin, requestedVolumes } from "../../spec/mounts.ts";
import { groupsOf } from "../../spec/service_groups.ts";
import { copiesOf, isInSyncOn, isMirrored } from "../../storage/volumes/core/mirroring.ts";
import { hasLiveMajority, type Register } from "../../storage/volumes/core/register.ts";
import type { VolumeRecords } from "../../storage/volumes/volume_records.ts";
import { mayRun, possiblePrimaries } from "../../scheduling/placement/volume_nodes.ts";
import type { AppStore } from "../store/app_store.ts";

export interface LeftVolumesOptions {
  nodeId: string;
  store: Pick<AppStore, "directories">;
  core: Pick<ClusterCore, "list" | "nodes" | "replicas" | "unreachable" | "isStopped">;
  volumeRecords: Pick<VolumeRecords, "homes" | "registers">;
  network: Pick<PeerNetwork, "client">;
  recordSync: Pick<RecordSync, "catchUpAll">;
  /** Moves volumes that no workload uses from this node to the node `to`. */
  sendUnused(names: string[], options: { to: string; signal: AbortSignal }): Promise<void>;
  /** Makes this node the primary of unused mirrored volumes whose primary is unreachable. */
  takeOverUnused(names: string[], signal: AbortSignal): Promise<void>;
}

/**
 * Volumes that must move to another node before the replicas that use them (`slotIds`) can start. `from`,
 * `to` and `mirror` are ids of nodes.
 */
export interface LeftGroup {
  slotIds: string[];
  volumes: string[];
  from: string;
  to: string;
  /**
   * Set if the node `from` is unreachable. It is the id of a node with in-sync mirrors of the volumes, which
   * first becomes their primary.
   */
  mirror?: string;
}

/**
 * A numbered position for a replica within a service. The replacement of a replica takes over its slot. A
 * service that is scaled to zero still has one slot.
 */
interface Slot {
  id: string;
  service: Service;
  /** Whether the revision wants a replica in this position that does not exist on any node yet. */
  isStarting: boolean;
}

/**
 * Moves volumes that no running workload would bring along, before a deployment or a job needs them. There are four cases:
 *
 * - A service with a bind mount, or with another application's managed directory, follows that path to a new home node.
 * - A service needs a volume together with a managed directory that has moved while the volume was unused.
 * - The primary of a mirrored volume is unreachable, and has no running workload whose failover would take the volume over.
 * - Unused mirrored volumes are apart, or their primary may not run their services, as can happen after a drain.
 */
export class LeftVolumes {
  constructor(private readonly options: LeftVolumesOptions) {}

  /**
   * Returns the volumes that must move to another node before these services can start. Throws `precondition`
   * if a volume is needed and cannot move.
   */
  find(application: string, releases: readonly ServiceRelease[], action: string): LeftGroup[] {
    const { volumeRecords } = this.options;
    const registers = Map.groupBy(
      volumeRecords.registers().filter(({ holder }) => holder !== ""),
      ({ name }) => name,
    );
    const volumesOf = ({ id, service }: Slot) => [
      ...requestedVolumes(service.template),
      ...registers.keys().filter((name) => slotOfVolume(name) === id),
    ];
    return groupsOf(this.#slots(application, releases), volumesOf).flatMap(({ members, volumes }) => {
      // Look up the volumes by name. Skip a name that two volumes have, which can happen after a network
      // partition, because the operator has to choose between them.
      const held = volumes.map((name) => registers.get(name) ?? []).filter(({ length }) => length === 1);
      return this.#movesOf(members, { application, action, held: held.flat() });
    });
  }

  /**
   * Moves the volumes of `group` to the node on which their services will start. Throws `unavailable` if they
   * cannot be moved.
   */
  async bring(
    { volumes, from, to, mirror }: Omit<LeftGroup, "slotIds">,
    { action, signal = new AbortController().signal }: { action: string; signal?: AbortSignal },
  ): Promise<void> {
    const { nodeId, network, recordSync, sendUnused, takeOverUnused } = this.options;
    const call = { signal, timeoutMs: NO_TIMEOUT };
    try {
      if (mirror === nodeId) await takeOverUnused(volumes, signal);
      else if (mirror !== undefined) {
        await network.client(HomeService, mirror).takeOverUnused({ volumes }, call);
      }
    } catch (error) {
      const reason = `no mirror has taken over ${volumes.join(" and ")}: ${reasonOf(error)}`;
      throw cannot(action, "unavailable", `${reason}. Try again`);
    }
    const source = mirror ?? from;
    try {
      if (source !== to && source === nodeId) await sendUnused(volumes, { to, signal });
      else if (source !== to) await network.client(HomeService, source).sendUnused({ volumes, to }, call);
    } catch (error) {
      throw cannot(action, "unavailable", `${volumes.join(" and ")} cannot move: ${reasonOf(error)}`);
    }
    if (to !== nodeId) await recordSync.catchUpAll(to);
  }

  /**
   * Fails an application's unused volumes over to their mirrors if their primary is unreachable, where
   * possible. The volumes then get new mirrors, and can be backed up and exported.
   *
   * Skips a volume if a replica of the application that uses it was running on that node. The replica's own
   * failover takes it over.
   */
  async takeOverIdle(
    application: string,
    { names, ...call }: { names: readonly string[]; action: string; signal?: AbortSignal },
  ): Promise<void> {
    const { nodeId, core, volumeRecords, volumeRecords: { homes } } = this.options;
    const slotIds = core.replicas(application).map(({ workload }) => workload.sourceRequest!.replica!.slotId);
    // Skip the volumes of managed directories, and the volumes shared with the services that mount them. The
    // application's home node, which has those directories, takes these volumes over itself.
    const idle = volumeRecords.registers().filter((each) =>
      names.includes(each.name) && each.holder !== "" && !this.#isLive(each.holder) &&
      !this.#isUsed(each, slotIds) && homes.groupWith([each.name])?.group.isCovered !== true
    );
    for (const register of idle) {
      const mirror = this.#successor([register], nodeId);
      if (mirror === undefined) continue;
      await this.bring({ volumes: [register.name], from: register.holder, to: mirror, mirror }, call);
    }
  }

  /** Returns whether a path is inside a managed directory on the node with this name. */
  isInPlace(path: string, node: string): boolean {
    return this.options.volumeRecords.homes.all().some((home) =>
      !home.isLost && home.node === node && home.folders.some((each) => isWithin(path, each.path))
    );
  }

  #slots(application: string, releases: readonly ServiceRelease[]): Slot[] {
    const present = new Set(this.options.core.replicas(application).map(({ workload }) => workload.id));
    return releases.flatMap(({ service, replicaIds }) => {
      const ids = replicaIds.length === 0 || service.isGlobal ? [undefined] : replicaIds;
      return ids.map((id, at) => ({
        id: slotId({ application, service: service.name, slot: at + 1 }),
        service: service,
        isStarting: id !== undefined && !present.has(id),
      }));
    });
  }

  /**
   * Plans the moves that bring the volumes in `held` together on one reachable node. A group of replicas uses
   * these volumes together.
   */
  #movesOf(
    slots: readonly Slot[],
    { application, action, held }: { application: string; action: string; held: Register[] },
  ): LeftGroup[] {
    const slotIds = slots.map(({ id }) => id);
    const home = slots.map(({ service }) => this.#followedHomeNode(service, application)).find(Boolean);
    const isStarting = slots.some((slot) => slot.isStarting);
    if (home === undefined && !isStarting) return [];
    let to = home?.nodeId ?? this.#gatheringNode(held) ?? this.#eligibleMirror(slots, held);
    const away = held.filter(({ holder }) =>
      this.#isLive(holder) ? to !== undefined && holder !== to : isStarting && holder !== to
    );
    const used = away.find((volume) => this.#isUsed(volume, slotIds));
    if (used !== undefined) {
      if (home === undefined) return [];
      const services = [...new Set(slots.map(({ service }) => service.name))];
      const reason = `${services.join(" and ")} must follow ${home.application} to ${home.node}, with ` +
        `volumes that are in use on ${used.holderName}; run "${commandLine`hypercore down ${application}`}" first`;
      throw cannot(action, "precondition", reason);
    }
    const moves: LeftGroup[] = [];
    for (const [from, registers] of Map.groupBy(away, ({ holder }) => holder)) {
      let mirror: string | undefined;
      if (!this.#isLive(from)) {
        // The node with these volumes is unreachable, and volumes without mirrors cannot be moved from it.
        // Plan no move. Placing the replicas will then fail with an error that names that node.
        if (home === undefined && !registers.every(isMirrored)) return [];
        const preferred = to ?? this.options.volumeRecords.homes.nodeOf(application)?.nodeId;
        mirror = this.#successor(registers, preferred);
        if (mirror === undefined) throw cannot(action, "precondition", this.#takeoverProblem(registers));
      }
      to ??= mirror!;
      moves.push({ slotIds, volumes: registers.map(({ name }) => name), from, to, mirror });
    }
    return moves;
  }

  /**
   * Returns the id of the node to which volumes that are used together should be moved. Prefers the node that
   * has the volume of a managed directory. Otherwise, if some volumes are on an unreachable node, chooses a
   * reachable node that has one of the others. Returns undefined if neither applies.
   */
  #gatheringNode(held: readonly Register[]): string | undefined {
    const { homes } = this.options.volumeRecords;
    const reachable = held.filter(({ holder }) => this.#isLive(holder));
    const managed = reachable.find(({ name }) => homes.ofVolumes([name]) !== undefined);
    return (managed ?? (reachable.length < held.length ? reachable.at(0) : undefined))?.holder;
  }

  /**
   * Returns the id of a node that has these mirrored volumes in sync and may run their services. Returns
   * undefined if there is none, or if the volumes already have one primary that may run the services.
   */
  #eligibleMirror(slots: readonly Slot[], held: readonly Register[]): string | undefined {
    if (held.length === 0 || !held.every((each) => isMirrored(each) && this.#isLive(each.holder))) {
      return undefined;
    }
    const nodes = this.options.core.nodes();
    const requests = slots.map(({ service }) => service.template);
    const heldBy = (nodeId: string) => held.filter(({ holder }) => holder === nodeId).length;
    if (nodes.some((node) => heldBy(node.id) === held.length && mayRun(node, requests))) return undefined;
    return possiblePrimaries(nodes, { volumes: held, requests })
      .sort((a, b) => heldBy(b.id) - heldBy(a.id)).at(0)?.id;
  }

  /**
   * Returns whether a volume is in use on its primary node. It is if a workload there mounts it, or if one of
   * the replicas in `slotIds` is there. If that node is unreachable, stopped workloads do not count.
   */
  #isUsed({ name, holder }: Register, slotIds: readonly string[]): boolean {
    const { core } = this.options;
    return core.list().some(
      ({ nodeId, isLive, workload, workload: { id, status, sourceRequest: request } }) => {
        if (nodeId !== holder || request === undefined) return false;
        if (!isLive && (hasEnded(workload) || status === "stopped" || core.isStopped(id))) return false;
        return slotIds.includes(request.replica?.slotId ?? "") ||
          (!hasEnded(workload) && requestedVolumes(request).includes(name));
      },
    );
  }

  /** Returns the id of a node that can take all these volumes over without losing a write; undefined if there is none. */
  #successor(registers: readonly Register[], preferred: string | undefined): string | undefined {
    const isLive = (id: string) => this.#isLive(id);
    if (!registers.every((each) => isMirrored(each) && hasLiveMajority(each, isLive))) return undefined;
    const mirrors = copiesOf(registers[0]).map(({ nodeId }) => nodeId).sort()
      .filter((id) => isLive(id) && registers.every((each) => isInSyncOn(each, id)));
    return mirrors.find((id) => id === preferred) ?? mirrors.at(0);
  }

  #takeoverProblem(registers: readonly Register[]): string {
    const [{ holderName }] = registers;
    const names = registers.map(({ name }) => name).join(" and ");
    const isOutvoted = registers.every(isMirrored) &&
      registers.some((each) => !hasLiveMajority(each, (id) => this.#isLive(id)));
    const reason = isOutvoted
      ? "A mirror can take over only while a majority of the nodes is up"
      : "No reachable node has a copy in sync";
    return `node "${holderName}" has ${names}, and is unreachable. ${reason}. ` +
      `Start ${holderName}. If it is gone for good, ${adviseNodeLost(holderName)}`;
  }

  #isLive(nodeId: string): boolean {
    return this.options.core.unreachable([nodeId]).length === 0;
  }

  #followedHomeNode({ template }: Service, application: string) {
    const named = namedNode(template);
    if (named === undefined) return undefined;
    const assigned = this.options.volumeRecords.homes.assigned(application);
    if (template.homeTie !== undefined && assigned?.node === named) return { ...assigned, application };
    const own = this.options.store.directories.get(application).home;
    if (own?.node === named && pinnedDirectories(template).length > 0) return { ...own, application };
    return this.options.volumeRecords.homes.all().find(({ node, isLost, folders }) =>
      !isLost && node === named &&
      commonDirectory(pinnedDirectories(template), folders.map(({ path }) => path))
    );
  }
}
