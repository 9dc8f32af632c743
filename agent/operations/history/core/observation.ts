import type { AppRollout } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { WorkloadState } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { StoredIncident } from "../../../../proto/gen/hypercore/v1/history_pb.ts";
import type { FailoverBlocker } from "../../../spec/failover.ts";
import { redactMessage } from "../../../spec/redaction.ts";
import { MAX_HISTORY_TEXT_LENGTH } from "./limits.ts";

/** A snapshot of an application or a standalone workload, as one node sees it. */
export interface Observation {
  /** Name of the application, or id of the workload. */
  subject: string;
  /** Name of the application or workload; empty if it has none. */
  name: string;
  /**
   * Ids that distinguish the application from an earlier application with the same name. There are several
   * only if the application was created on both sides of a network partition.
   */
  applicationIds?: readonly string[];
  /**
   * The services of the serving revision. A standalone workload is represented as one service without a name.
   */
  services: readonly ObservedService[];
  rollout?: ObservedRollout;
  /** For a standalone workload, whether the agents start it on another node if its node fails. */
  respawns?: boolean;
}

export interface ObservedService {
  name: string;
  /**
   * The replicas that are supposed to serve. Excludes replicas that have completed or that an operator has
   * stopped.
   */
  replicas: readonly ObservedReplica[];
  /** The service's replicas that are not in `replicas`, for example additional ones during an update. */
  others: readonly ObservedReplica[];
  /** Whether `replicas` is empty because the service was stopped. */
  isStopped?: boolean;
}

export interface ObservedReplica {
  id: string;
  /** Whether the replica can receive requests. */
  isAvailable: boolean;
  /**
   * The node that runs the replica, and the replica's state there. Absent if no node has the replica. `stall`
   * is set if a problem of the node or of a volume keeps the replica from working.
   */
  instance?: { node: string; state: WorkloadState; absence?: Absence; stall?: string };
}

/** Why a node is unavailable: it is down, is shutting down, or its agent was stopped. */
export interface Absence {
  kind: "node-down" | "node-shutdown" | "agent-stopped";
  /** When the node was last known to be healthy, in milliseconds since the Unix epoch. */
  sinceMs: number;
  /**
   * Set if this node did not see the other node become unavailable. `sinceMs` is then only the earliest time
   * at which that can have happened.
   */
  isUnseen?: boolean;
  /** Set if the node's proxy keeps serving the replica while the agent is down. */
  isProxied?: boolean;
  /**
   * The latest time at which the replica was seen working although its node's agent was unreachable, in
   * milliseconds since the Unix epoch. The evidence is a write to its volume's mirrors, or a response from
   * the node's proxy.
   */
  workedMs?: number;
  /**
   * Set if the replica's node responds again after an outage, but has not yet reported whether the container
   * is still running.
   */
  isEnding?: boolean;
}

export interface ObservedRollout {
  /**
   * Number of the revision that is being rolled out. `servingRevision` is the number of the serving revision.
   * Each is 0 if there is none.
   */
  revision: number;
  servingRevision: number;
  /**
   * Whether a failed update was only partly rolled back, so that services that store data stay on a newer
   * version than `servingRevision`.
   */
  isPartlyKept?: boolean;
  phase: AppRollout["phase"];
  problem: string;
  /** Why each of the recent failed revisions has failed, by revision number. */
  failures?: ReadonlyMap<number, string>;
  /**
   * Whether this rollout status is too old to open a new incident. True if it was recorded long before this
   * node received it, or if it only repeats the failure of an earlier revision.
   */
  isOld: boolean;
  /** Whether replicas of the failed revision still receive requests. */
  isRollingBack: boolean;
  /**
   * The services that the deploying client has stopped for this revision. Unlike a stop by an operator, this
   * counts as an outage.
   */
  stoppedServices?: readonly string[];
  /** Whether the revision replaces Docker containers that the deploying client has stopped. */
  isMigration?: boolean;
}

/** How an incident has ended, or what an ongoing incident is waiting for. */
export type Outcome =
  /** The container was started again on its node. */
  | "restarted"
  /** The replica serves requests again, without having been restarted. */
  | "recovered"
  /**
   * The replica now runs on another node. The suffix says where its data came from: it has none, a mirror, or
   * a backup.
   */
  | `moved-${"none" | "mirror" | "backup"}`
  /** Another replica has taken this replica's place, or the replica now runs a different revision. */
  | "replaced"
  /**
   * The replica hung, and then its node failed. This ends the replica's incident, because the node's failure
   * is recorded as a separate incident.
   */
  | "node-failed"
  /** The replica was stopped or removed. */
  | "removed"
  /** The replica has exited, and its restart policy allows no further start. */
  | "gave-up"
  /** The cluster is still working on getting the replica running again. */
  | "pending"
  /** The replica would fail over, but this node cannot reach a majority. */
  | "no-majority"
  /** The replica's next start has failed or must wait. */
  | "blocked"
  | FailoverBlocker["reason"];

/** Returns whether an incident is about a node being down or its agent being stopped. */
export function isAboutNode({ kind }: Pick<StoredIncident, "kind">): boolean {
  return kind === "node-down" || kind === "node-shutdown" || kind === "agent-stopped";
}

/**
 * Returns whether an application must be observed again soon, because the history is waiting for information
 * whose arrival triggers no event. That is either the state of a node that has come back, or new evidence
 * that a replica is working while its agent is down.
 */
export function awaitsState({ services }: Observation): boolean {
  return services.some(({ replicas, others }) =>
    [...replicas, ...others].some(({ instance }) =>
      instance?.absence?.isEnding || instance?.absence?.isProxied || instance?.absence?.workedMs
    )
  );
}

/**
 * Returns whether an incident belongs to a removed application whose name has since been reused by the
 * application with these ids.
 */
export function isOfPredecessor({ applicationId }: StoredIncident, ids: readonly string[] = []): boolean {
  return applicationId !== "" && ids.length > 0 && !ids.includes(applicationId);
}

/**
 * Returns a key that identifies what an incident is about. Two incidents with the same key are the same
 * incident if they overlap in time.
 */
export function topicOf(
  incident: Pick<StoredIncident, "subject" | "service" | "kind" | "node" | "revision">,
): string {
  const { subject, service, kind, node, revision } = incident;
  return `${subject} ${service} ${isAboutNode(incident) ? `node ${node}` : `${kind} ${revision}`}`;
}

/**
 * Returns whether an incident is not worth showing: an agent restart or a failed update that did not affect
 * the service.
 */
export function isHarmless({ kind, service, endedAtMs, outageMs }: StoredIncident): boolean {
  return endedAtMs > 0 && outageMs === 0 &&
    (kind === "agent-stopped" || kind === "failed-update" && service !== "");
}

/**
 * Sanitizes a text for the history. Truncates it, and removes the output and query string of a health check,
 * which can contain secrets.
 */
export function withoutSecrets(text: string): string {
  return redactMessage(text).slice(0, MAX_HISTORY_TEXT_LENGTH);
}
