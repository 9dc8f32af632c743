import { createHmac } from "node:crypto";
import { slotId } from "../../../runtime/volumes/generated_names.ts";
import type { VmSpawnRequest, WorkloadState } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type {
  AppRevision,
  AppRollout,
  ReplicaNode,
  ServiceRelease,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import type { Footprint } from "../../../runtime/engine.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import { joinedService } from "../../spec/namespaces.ts";
import type { AppMemory } from "./app_memory.ts";
import { type LiveNode, onNode } from "./global_services.ts";

/** State of an application, from which its next steps are derived. */
export interface Situation {
  nowMs: number;
  application: string;
  /** Key of the desired revision. */
  revision: string;
  target: AppRevision;
  /** State of the desired revision's rollout. */
  rollout: AppRollout;
  /** Revision whose replicas receive requests; undefined before the first successful rollout. */
  serving: AppRevision | undefined;
  /** Replicas of all revisions, by workload id. If a replica is listed on several nodes, the entry of a live node is preferred. */
  instances: ReadonlyMap<string, ListedInstance>;
  /** Reports whether a workload was stopped permanently. */
  isStopped(id: string): boolean;
  /** Reports whether this node has the record of a revision. */
  isKnown(revision: string): boolean;
  isCordoned(nodeId: string): boolean;
  isLive(nodeId: string): boolean;
  liveNodes(): readonly LiveNode[];
  /** Returns the ids of the nodes that have one of these volumes. */
  primariesOf(volumes: readonly string[]): string[];
  /** Returns an unreachable node that has one of these volumes; undefined if there is none. */
  absentPrimary(volumes: readonly string[]): AbsentPrimary | undefined;
  /**
   * Returns the unreachable members, each with the workloads that it last reported. These include workloads that
   * were stopped since, which the member may not know. `workloads` is absent if no report is known.
   * `isMachineUp` means that only the member's agent is away, so that its containers can still use the network.
   */
  absentNodes(): { name: string; isMachineUp: boolean; workloads?: readonly WorkloadState[] }[];
  /** Returns the names of the volumes that were declared by the images of a replica slot. */
  declaredBy(slotId: string): string[];
  /** Returns why the limits of the application's scope do not allow these further replicas; undefined if they do. */
  shortage(replicas: readonly DesiredReplica[]): Shortage | undefined;
  memory: AppMemory;
}

/** A limit of a scope that further replicas would exceed. */
export interface Shortage {
  reason: string;
  /** Whether the application must stop old replicas of its own. If false, it waits for another application. */
  isOwn: boolean;
}

/**
 * A node that has a replica's volumes but cannot run it: the node is unreachable, or the volumes are mirrored
 * and its disk or runtime is failing.
 */
export interface AbsentPrimary {
  nodeId: string;
  /**
   * Whether the node is known to have failed or was revoked. If false, its agent may have been stopped on
   * purpose.
   */
  hasFailed: boolean;
  /** Whether the volumes are mirrored, so that they can fail over to another node at once. */
  hasMirrors?: boolean;
  /** Whether the node has unmounted the volumes, as it does when its machine shuts down. */
  hasUnmounted?: boolean;
  /**
   * Whether a takeover of the volumes is impossible, because too few of the nodes that vote on it are
   * reachable.
   */
  lacksMajority?: boolean;
}

/** A question to the nodes of new replicas, whose footprints decide whether a failed update goes back; see untouched_data.ts. */
export interface Inquiry {
  /** The replicas to stop before any footprint is read. */
  toStop: ListedInstance[];
  toAsk: ListedInstance[];
  isUntouched(instance: ListedInstance, footprint: Footprint): boolean;
  /** The state to store if all footprints are clean. */
  rollout: AppRollout;
}

/** A step of a rollout or removal. */
export type AppStep =
  /**
   * Pulls the image of a new replica to a node while the old replica is still running there. With the new replica's `request`,
   * also checks that the node can start containers.
   */
  | {
    kind: "pull";
    id: string;
    imageRef: string;
    imageDigest: string;
    nodeId: string;
    request?: VmSpawnRequest;
  }
  /**
   * Starts a replica. If a node already has the replica's data, `to` is the id of that node. If `lostNodeId`
   * is set, the volumes on the failed node `lostNodeId` first fail over to their mirrors.
   */
  | {
    kind: "start";
    id: string;
    request: VmSpawnRequest;
    generation: number;
    to?: string;
    /** Id of the node on which the old replica was stopped to make way for this one. */
    previousNodeId?: string;
    lostNodeId?: string;
    /**
     * Whether a rollout had stopped this replica on the node `to`. That node then accepts the replica again,
     * even if the node is cordoned.
     */
    isReturning?: boolean;
  }
  /** Stops a workload permanently. */
  | { kind: "stop"; id: string }
  /** Stops a workload temporarily. It can start again with a higher generation number. */
  | { kind: "halt"; id: string; generation: number; nodeId: string }
  /**
   * Stores the state of a rollout. If the rollout has failed, `logsOf` is the replica that caused the
   * failure, whose last log lines are stored too. `partial` is a revision to store first, under the key
   * `rollout.serving`. `crashing` are replicas to stop in place before that, and `paused` are replicas to start again. If `inquiry` finds the data
   * untouched, its own `rollout` is stored instead, without a partial revision.
   */
  | {
    kind: "write";
    rollout: AppRollout;
    logsOf?: string;
    partial?: AppRevision;
    crashing?: ListedInstance[];
    paused?: ListedInstance[];
    inquiry?: Inquiry;
  }
  /** Replaces replicas of the desired revision that were stopped permanently. */
  | { kind: "replace"; ids: readonly string[] }
  /**
   * Updates the global services, which have one replica per node, after the set of nodes has changed. `ids`
   * lists the replicas to remove because their nodes are cordoned or unreachable.
   */
  | { kind: "follow"; ids: readonly string[] }
  /** Deletes all records of an application after its replicas have stopped. */
  | { kind: "forget"; removesVolumes: boolean };

/**
 * A replica that a revision asks for. The running counterpart is a `ListedInstance`, whose spawn request
 * identifies the replica in the field `replica`.
 */
export interface DesiredReplica {
  id: string;
  /** Index of the replica within its service, starting at 1. */
  slot: number;
  /**
   * The replica's service. The template is resolved for this replica: it names the node (for a global
   * service) and the replica whose network namespace it joins.
   */
  release: ServiceRelease;
  /** The node of the replica. Set only for a global service. */
  node?: ReplicaNode;
}

/** Returns the replicas that a revision asks for, or an empty list if `revision` is undefined. */
export function desiredReplicas(
  revision: { services: readonly ServiceRelease[] } | undefined,
): DesiredReplica[] {
  const releases = revision?.services ?? [];
  return releases.flatMap((release) => {
    const common = resolved(release, { releases });
    return release.replicaIds.map((id, at) => {
      const node = release.nodes.at(at);
      const own = id in release.outdated ? { ...release, service: release.outdated[id] } : release;
      if (node === undefined) {
        return { id, slot: at + 1, release: own === release ? common : resolved(own, { releases }) };
      }
      return { id, slot: node.slot, release: resolved(own, { releases, node }), node };
    });
  });
}

function resolved(
  release: ServiceRelease,
  { releases, node }: { releases: readonly ServiceRelease[]; node?: ReplicaNode },
): ServiceRelease {
  const service = node === undefined ? release.service : onNode(release.service, node);
  const name = joinedService(service.template);
  const owner = name && replicaOn(releases.find((each) => each.service.name === name), node);
  const template = owner ? { ...service.template, networkMode: `container:${owner}` } : service.template;
  return template === release.service.template ? release : { ...release, service: { ...service, template } };
}

/**
 * Returns the id of a global service's replica on `node`, or of the service's first replica if `node` is
 * undefined. Returns undefined if there is no such replica.
 */
export function replicaOn(
  release: ServiceRelease | undefined,
  node: ReplicaNode | undefined,
): string | undefined {
  return release?.replicaIds[node === undefined ? 0 : release.nodes.findIndex(({ id }) => id === node.id)];
}

/**
 * Returns an id that distinguishes an application from earlier applications with the same name. It is derived
 * from the secret key that all revisions of one application share. Returns "" for a revision without a key.
 */
export function applicationIdOf({ contentKey }: { contentKey: Uint8Array }): string {
  if (contentKey.length === 0) return "";
  return createHmac("sha256", contentKey).update("application").digest("hex").slice(0, 12);
}

/** Reports whether a token with a scope has created the application of a revision; see `AppRevision.is_of_tenant`. */
export function isOfTenant(revision: Pick<AppRevision, "isOfTenant" | "services">): boolean {
  return revision.isOfTenant ?? revision.services.every(({ service }) => service.isListed === false);
}

/**
 * Returns the id of a replica's slot, the position in its service that later replicas inherit; see {@linkcode
 * slotId}. For a service with one replica per node, the slot is identified by the node, so that the replica
 * finds its volumes again whenever it is restarted there.
 */
export function slotIdOf(application: string, { release, slot, node }: DesiredReplica): string {
  return slotId({ application, service: release.service.name, slot: node?.id ?? slot });
}
