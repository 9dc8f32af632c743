import { createHmac } from "node:crypto";
import { slotId } from "../../../../runtime/volumes/generated_names.ts";
import type { VmSpawnRequest } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type {
  AppRevision,
  AppRollout,
  ReplicaNode,
  ServiceRelease,
} from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { ListedInstance } from "../../../cluster/state/core/reads.ts";
import { joinedService } from "../../../spec/namespaces.ts";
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
  holdersOf(volumes: readonly string[]): string[];
  /** Returns an unreachable node that has one of these volumes; undefined if there is none. */
  absentHolder(volumes: readonly string[]): AbsentHolder | undefined;
  /** Returns the names of the volumes that the images of a slot's replicas have declared. */
  declaredBy(slotId: string): string[];
  memory: AppMemory;
}

/** An unreachable node with volumes, or one with mirrored volumes whose disk or runtime fails. */
export interface AbsentHolder {
  nodeId: string;
  /** Whether it is known to have failed, or was revoked. Otherwise its agent may have been stopped on purpose. */
  hasFailed: boolean;
  /** Whether the volumes are mirrored, so that another node can continue with them at once. */
  hasMirrors?: boolean;
  /** Whether it has unmounted them, as at a shutdown of its machine. */
  hasUnmounted?: boolean;
  /** Whether too few of their voters are reachable for a takeover. */
  lacksMajority?: boolean;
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
   * Starts a replica. If a node already has the replica's data, `to` is the id of that node. With `lostNodeId`, the volumes of this
   * failed node are taken over by their mirrors first.
   */
  | {
    kind: "start";
    id: string;
    request: VmSpawnRequest;
    generation: number;
    to?: string;
    /** Id of the node on which the replica's predecessor has stopped for it. */
    previousNodeId?: string;
    lostNodeId?: string;
    /** Whether a rollout has stopped it on the node `to`, which takes it back although it is cordoned. */
    isReturning?: boolean;
  }
  /** Stops a workload permanently. */
  | { kind: "stop"; id: string }
  /** Stops a workload temporarily. It can start again with a higher generation number. */
  | { kind: "halt"; id: string; generation: number; nodeId: string }
  /**
   * Stores the state of a rollout. If the rollout has failed, `logsOf` is the replica that caused the failure, and the end of its
   * log is stored too. `partial` is a revision to store first, with the key `rollout.serving`.
   */
  | { kind: "write"; rollout: AppRollout; logsOf?: string; partial?: AppRevision }
  /** Replaces replicas of the desired revision that were stopped permanently. */
  | { kind: "replace"; ids: readonly string[] }
  /** Adapts the global services to the nodes. `ids` are replicas that cordoned or unreachable nodes have lost. */
  | { kind: "follow"; ids: readonly string[] }
  /** Removes all records of an application whose replicas have ended. */
  | { kind: "forget"; removesVolumes: boolean };

/** A replica that a revision asks for. What runs of it is a `ListedInstance`, whose request names it in the field `replica`. */
export interface DesiredReplica {
  id: string;
  /** Index of the replica within its service, starting at 1. */
  slot: number;
  /** Its service, with a template that names its node, if the service is global, and the replica whose network it joins. */
  release: ServiceRelease;
  /** Absent unless its service is global. */
  node?: ReplicaNode;
}

/** Returns the replicas that a revision asks for; none without a revision. */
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
  const service = node === undefined ? release.service! : onNode(release.service!, node);
  const name = joinedService(service.template!);
  const owner = name && replicaOn(releases.find((each) => each.service!.name === name), node);
  const template = owner ? { ...service.template!, networkMode: `container:${owner}` } : service.template;
  return template === release.service!.template ? release : { ...release, service: { ...service, template } };
}

/** Returns the id of a global service's replica on a node or, without a node, of the first one. Undefined if there is none. */
export function replicaOn(
  release: ServiceRelease | undefined,
  node: ReplicaNode | undefined,
): string | undefined {
  return release?.replicaIds[node === undefined ? 0 : release.nodes.findIndex(({ id }) => id === node.id)];
}

/**
 * Returns what tells an application from earlier ones of its name. All its revisions have the same secret key, and no others do. Empty
 * for a revision without a key.
 */
export function applicationIdOf({ contentKey }: { contentKey: Uint8Array }): string {
  if (contentKey.length === 0) return "";
  return createHmac("sha256", contentKey).update("application").digest("hex").slice(0, 12);
}

/** Like {@linkcode slotId}. The slot of a global replica is identified by its node, so that it finds its volumes whenever it returns. */
export function slotIdOf(application: string, { release, slot, node }: DesiredReplica): string {
  return slotId({ application, service: release.service!.name, slot: node?.id ?? slot });
}
