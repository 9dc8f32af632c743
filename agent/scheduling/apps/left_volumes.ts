import type { AppRevision, Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { HomeService } from "../../../proto/gen/hypercore/v1/home_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { slotId } from "../../../runtime/volumes/generated_names.ts";
import { NO_TIMEOUT } from "../../cluster/peer/client.ts";
import type { PeerNetwork } from "../../cluster/peer/network.ts";
import type { RecordSync } from "../../cluster/records/record_sync.ts";
import type { ClusterCore } from "../../cluster/state/core/cluster_core.ts";
import { commonFolder, namedNode, pinnedFolders } from "../../spec/folders.ts";
import { isWithin, requestedVolumes } from "../../spec/mounts.ts";
import { groupsOf } from "../../spec/service_groups.ts";
import type { VolumeRecords } from "../../storage/volumes/volume_records.ts";
import type { AppStore } from "./app_store.ts";
import { refusal } from "./check_application.ts";

export interface LeftVolumesOptions {
  nodeId: string;
  store: Pick<AppStore, "folders">;
  core: Pick<ClusterCore, "replicas">;
  volumeRecords: Pick<VolumeRecords, "homes" | "holders" | "declaredBy">;
  network: Pick<PeerNetwork, "client">;
  recordSync: Pick<RecordSync, "catchUpAll">;
  /** Moves unused volumes of this node. */
  sendUnused(names: string[], options: { to: string; signal: AbortSignal }): Promise<void>;
}

/** Volumes that must move before these services can start. `from` and `to` are ids of nodes. */
export interface LeftGroup {
  services: string[];
  volumes: string[];
  from: string;
  to: string;
}

/**
 * A service that mounts a real path, or another application's covered folder, follows that to a new home. It cannot move, so its deployment brings the
 * volumes that it has left behind.
 */
export class LeftVolumes {
  constructor(private readonly options: LeftVolumesOptions) {}

  /** Returns what must move for a revision. Throws `precondition` if a replica still has it. */
  find(application: string, revision: AppRevision, action: string): LeftGroup[] {
    const { core, volumeRecords } = this.options;
    const all = revision.services.map(({ service }) => service!);
    const volumesOf = ({ name: service, template }: Service) => [
      ...requestedVolumes(template!),
      ...volumeRecords.declaredBy(slotId({ application, service, slot: 1 })),
    ];
    return groupsOf(all, volumesOf).flatMap(({ members, volumes }) => {
      const home = members.map((service) => this.#followedHome(service, application)).find(Boolean);
      if (home === undefined) return [];
      const services = members.map(({ name }) => name);
      const away = volumes.map((name) => volumeRecords.holders(name))
        .filter((holders) => holders.length === 1 && holders[0].nodeId !== home.nodeId).flat();
      const isUsed = core.replicas(application).some(({ nodeId, workload }) =>
        services.includes(workload.sourceRequest!.replica!.service) &&
        away.some((each) => each.nodeId === nodeId)
      );
      if (isUsed) {
        const reason = `${services.join(" and ")} must follow ${home.application} to ${home.node}, with ` +
          `volumes that are in use on ${away[0].nodeName}; run "hypercore down ${application}" first`;
        throw refusal(action, "precondition", reason);
      }
      return Array.from(
        Map.groupBy(away, ({ nodeId }) => nodeId),
        ([from, held]) => ({ services, volumes: held.map(({ name }) => name), from, to: home.nodeId }),
      );
    });
  }

  /** Moves a group's volumes. Throws `unavailable` if they stay. */
  async bring(
    { volumes, from, to }: LeftGroup,
    { action, signal = new AbortController().signal }: { action: string; signal?: AbortSignal },
  ): Promise<void> {
    const { nodeId, network, recordSync, sendUnused } = this.options;
    const call = { signal, timeoutMs: NO_TIMEOUT };
    try {
      if (from === nodeId) await sendUnused(volumes, { to, signal });
      else await network.client(HomeService, from).sendUnused({ volumes, to }, call);
    } catch (error) {
      throw refusal(action, "unavailable", `${volumes.join(" and ")} cannot move: ${reasonOf(error)}`);
    }
    if (to !== nodeId) await recordSync.catchUpAll(to);
  }

  /** Reports whether a path is in a folder that is covered on the node of this name. */
  isInPlace(path: string, node: string): boolean {
    return this.options.volumeRecords.homes.all().some((home) =>
      !home.isLost && home.node === node && home.folders.some((each) => isWithin(path, each.path))
    );
  }

  #followedHome({ template }: Service, application: string) {
    const named = namedNode(template!);
    if (named === undefined) return undefined;
    const assigned = this.options.volumeRecords.homes.assigned(application);
    if (template!.homeTie !== undefined && assigned?.node === named) return { ...assigned, application };
    const own = this.options.store.folders(application).home;
    if (own?.node === named && pinnedFolders(template!).length > 0) return { ...own, application };
    return this.options.volumeRecords.homes.all().find(({ node, isLost, folders }) =>
      !isLost && node === named && commonFolder(pinnedFolders(template!), folders.map(({ path }) => path))
    );
  }
}
