import type { WorkloadState } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { StoredIncident } from "../../../../proto/gen/hypercore/v1/history_pb.ts";
import type { FailoverBlocker } from "../../../spec/failover.ts";
import { MAX_HISTORY_TEXT_LENGTH } from "./limits.ts";

/** An application, or a workload that belongs to none, as a node sees it at one moment. */
export interface Observation {
  /** Name of the application, or id of the workload. */
  subject: string;
  /** Name of the application or workload; empty if it has none. */
  name: string;
  /** Tell the application from an earlier one with its name. There are several only after a partition. */
  applicationIds?: readonly string[];
  /** The services of the revision that serves. A workload is one service without a name. */
  services: readonly ObservedService[];
  rollout?: ObservedRollout;
  /** For a workload: whether the agents start it elsewhere if its node fails. */
  respawns?: boolean;
}

export interface ObservedService {
  name: string;
  /** The replicas that should serve: not those that have completed, or that an operator has stopped. */
  replicas: readonly ObservedReplica[];
  /** Further replicas, as during an update. */
  others: readonly ObservedReplica[];
  /** Whether `replicas` is empty because they were stopped. */
  isStopped?: boolean;
}

export interface ObservedReplica {
  id: string;
  /** Whether it can receive requests. */
  isAvailable: boolean;
  /** Absent if no node has it. `stall` says why its node or volume keeps it from working. */
  instance?: { node: string; state: WorkloadState; absence?: Absence; stall?: string };
}

/** Why a node cannot be counted on. */
export interface Absence {
  kind: "node-down" | "node-shutdown" | "agent-stopped";
  /** When it was last known to be well, milliseconds since the epoch. */
  sinceMs: number;
  /** Set if this node has not seen it happen, so that `sinceMs` is only the earliest possible time. */
  isUnseen?: boolean;
  /** Set if its proxy serves the replica without the agent. */
  isProxied?: boolean;
  /** When the replica's mirrors or proxy have last shown since then that it works, if they have; milliseconds since the epoch. */
  workedMs?: number;
  /** Set if the node answers again, but has not yet said whether the container still runs. */
  isEnding?: boolean;
}

export interface ObservedRollout {
  /** Number of the revision that it is about, and of the one that serves; 0 for none. */
  revision: number;
  servingRevision: number;
  /** Whether services with data have a later version than `servingRevision`, whose update has failed. */
  isPartlyKept?: boolean;
  phase: string;
  problem: string;
  /** Whether it was written long before this node has got it, or only repeats the failure of an earlier revision. */
  isOld: boolean;
  /** Whether replicas of the failed revision still receive requests. */
  isRollingBack: boolean;
  /** The services that the client has stopped for the revision. Unlike an operator's stop, that is an outage. */
  stoppedServices?: readonly string[];
  /** Whether the revision replaces containers of Docker, which the client has stopped. */
  isMigration?: boolean;
}

/** How an incident has ended, or what it waits for. */
export type Outcome =
  /** The container was started again on its node. */
  | "restarted"
  /** The same container serves again. */
  | "recovered"
  /** It continues on another node: without data, with a mirror, or with a backup. */
  | `moved-${"none" | "mirror" | "backup"}`
  /** Another revision, or another replica, has taken its place. */
  | "replaced"
  /** It was stalled until its node failed, which is another incident. */
  | "node-failed"
  /** It was stopped or removed. */
  | "removed"
  /** It has ended, and its restart policy allows no further start. */
  | "gave-up"
  /** The cluster is at work on it. */
  | "pending"
  /** It would fail over, but this node reaches no majority. */
  | "no-majority"
  /** Its next start has failed or must wait. */
  | "blocked"
  | FailoverBlocker["reason"];

/** Reports whether an incident is the absence of a node. */
export function isAboutNode({ kind }: Pick<StoredIncident, "kind">): boolean {
  return kind === "node-down" || kind === "node-shutdown" || kind === "agent-stopped";
}

/** Reports whether an observation waits for news that has no event: the state of a node that has returned, or its next sign of work. */
export function awaitsState({ services }: Observation): boolean {
  return services.some(({ replicas, others }) =>
    [...replicas, ...others].some(({ instance }) =>
      instance?.absence?.isEnding || instance?.absence?.isProxied || instance?.absence?.workedMs
    )
  );
}

/** Reports whether an incident concerns an application that was removed, and whose name the one with these ids has now. */
export function isOfPredecessor({ applicationId }: StoredIncident, ids: readonly string[] = []): boolean {
  return applicationId !== "" && ids.length > 0 && !ids.includes(applicationId);
}

/** Returns a text that is the same for incidents which are one if they overlap in time. */
export function topicOf(
  incident: Pick<StoredIncident, "subject" | "service" | "kind" | "node" | "revision">,
): string {
  const { subject, service, kind, node, revision } = incident;
  return `${subject} ${service} ${isAboutNode(incident) ? `node ${node}` : `${kind} ${revision}`}`;
}

/** Reports whether an incident is nothing that its reader needs: an agent's restart, or an update, that has left a service alone. */
export function isHarmless({ kind, service, endedAtMs, outageMs }: StoredIncident): boolean {
  return endedAtMs > 0 && outageMs === 0 &&
    (kind === "agent-stopped" || kind === "failed-update" && service !== "");
}

/** Returns a text as the history may keep it: short, and without the output or query string of a health check, which can have secrets. */
export function withoutSecrets(text: string): string {
  return text.replace(/(exit code \d+): .*/s, "$1").replace(/(GET [^\s?]*)\?\S*?(:? |$)/g, "$1$2")
    .slice(0, MAX_HISTORY_TEXT_LENGTH);
}
