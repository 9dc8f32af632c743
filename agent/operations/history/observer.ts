import { isOneOf } from "../../../runtime/lib/one_of.ts";
import type { WorkloadState } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { isHealthy, servesUnchecked } from "../../cluster/core/instances.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import { isPartial, numberOf } from "../../cluster/core/revision_key.ts";
import { lastComplete } from "../../apps/core/partial_revision.ts";
import type { AppStore } from "../../apps/store/app_store.ts";
import { usesHttp } from "../../spec/routing.ts";
import { hasReason } from "../../spec/state_reasons.ts";
import type { Absence, Observation, ObservedReplica } from "./core/observation.ts";
import type { LastRun } from "./history_store.ts";

/**
 * Period after the agent's start in which the other nodes are expected to make contact, in milliseconds.
 * During it, a node that has not been heard from is assumed to have been down since this node's previous
 * agent stopped.
 */
const JOINING_MS = 60_000;
/**
 * After a node has reconnected, how long to wait for it to confirm the states of its workloads, in
 * milliseconds. After that, the last known states are trusted.
 */
const CONFIRM_MS = 30_000;
/**
 * Maximum age of a rollout, in milliseconds, at which it still counts as just begun when this node first
 * learns of it. The value allows for clock skew.
 */
const OLD_ROLLOUT_MS = 60_000;

export interface ObserverOptions {
  core: Pick<ClusterCore, "agentlessProxy" | "reads" | "replicas" | "unattendedWriteMs">;
  apps: Pick<AppStore, "idsOf" | "record" | "revisions" | "rollout">;
  /** Start time of this agent, in milliseconds since the Unix epoch. */
  startedMs: number;
  lastRun: LastRun | undefined;
  /** Whether standalone workloads fail over. */
  respawns: boolean;
  /** Whether this node's proxy kept running while the agent was down. */
  wasProxyAdopted: boolean;
  /** Returns whether this node has received the other nodes' records and states since it started. */
  isInformed: () => boolean;
}

/**
 * Collects the current state of applications and workloads for the incident history, from this node's view of
 * the cluster and its records.
 */
export class Observer {
  readonly #options: ObserverOptions;
  /**
   * The nodes that have announced a shutdown, by node id, each with the incarnation of the agent that
   * announced it.
   */
  readonly #shutdowns = new Map<string, { incarnation: bigint | undefined }>();
  /**
   * The last known states of workloads whose node was unreachable, with the details of that outage. A node
   * counts as live again before its new state arrives, and until then these old states must not be taken as
   * current.
   */
  readonly #outdated = new WeakMap<WorkloadState, { absence: Absence; returnedMs?: number }>();

  constructor(options: ObserverOptions) {
    this.#options = options;
  }

  shutsDown(nodeId: string): void {
    this.#shutdowns.set(nodeId, { incarnation: this.#options.core.reads.presence(nodeId).incarnation });
  }

  /**
   * Observes the application named `subject`, or else the workload with that id. Jobs are ignored, because
   * they have no incidents.
   */
  observe(subject: string, nowMs: number): Observation {
    const { core, apps } = this.#options;
    const record = apps.record(subject);
    if (record !== undefined && !record.isRemoving) return this.#application(subject, nowMs);
    const { sourceRequest: request, status = "" } = core.reads.instances(subject)[0]?.workload ?? {};
    const isWanted = request !== undefined && request.replica === undefined && request.job === undefined &&
      !isOneOf(status, ["stopped", "stopping", "completed"]);
    const services = isWanted ? [{ name: "", replicas: [this.#replica(subject, nowMs)], others: [] }] : [];
    return { subject, name: request?.name ?? "", services, respawns: this.#options.respawns };
  }

  /**
   * Returns whether a replica or record that is missing from the observed state of an application or workload
   * may simply not have reached this node yet. If so, it must not be treated as removed.
   */
  isIncomplete({ subject, services }: Observation): boolean {
    const { core, apps, isInformed } = this.#options;
    if (services.length > 0) {
      return services.some(({ replicas }) => replicas.some(({ instance }) => !instance)) && !isInformed();
    }
    const record = apps.record(subject);
    // If this node sees replicas of the application but has no record of it, the record has not arrived yet.
    // The application cannot have been removed, because a removal stops the replicas before it deletes the
    // record.
    if (record === undefined) return !isInformed() || core.replicas(subject).length > 0;
    const serving = apps.rollout(subject)?.value.serving;
    return !record.isRemoving && serving !== "" && apps.revisions.get(subject, serving ?? "") === undefined;
  }

  /**
   * Reconstructs the state of an application or workload for the time in which no agent ran on this node, as
   * far as that is known. Returns undefined on the agent's first run.
   */
  whileAway(observation: Observation, selfName: string): Observation | undefined {
    const { lastRun, startedMs } = this.#options;
    if (lastRun === undefined) return undefined;
    const away = (replica: ObservedReplica): ObservedReplica => {
      const { id, instance } = replica;
      if (instance?.node !== selfName || instance.state.createdAtMs > startedMs) return replica;
      const startedAtMs = instance.state.startedAtMs > startedMs ? 0n : instance.state.startedAtMs;
      return {
        id,
        isAvailable: false,
        instance: { ...instance, state: { ...instance.state, startedAtMs }, absence: this.#unseen(lastRun) },
      };
    };
    const services = observation.services.map(({ replicas, others, ...service }) => ({
      ...service,
      replicas: replicas.map(away),
      others: others.map(away),
    }));
    return { ...observation, services };
  }

  #application(name: string, nowMs: number): Observation {
    const { core, apps } = this.#options;
    const rollout = apps.rollout(name)?.value;
    if (rollout === undefined) return { subject: name, name, services: [] };
    const { revision, serving, phase, problem, addedIds, completedIds, suspendedIds, changedAtMs } = rollout;
    const present = Map.groupBy(
      core.replicas(name),
      ({ workload }) => workload.sourceRequest?.replica?.service,
    );
    const services = (apps.revisions.get(name, serving)?.services ?? []).map(({ service, replicaIds }) => {
      const statuses = new Map(
        present.get(service.name)?.map(({ workload }) => [workload.id, workload.status]),
      );
      const statusOf = (id: string) => {
        if (completedIds.includes(id)) return "completed";
        if (rollout.leftStoppedIds.includes(id)) return "failed";
        return statuses.get(id) ?? (suspendedIds.includes(id) ? "stopped" : "");
      };
      const wanted = new Set(replicaIds.filter((id) => !["completed", "stopped"].includes(statusOf(id))));
      const observed = (ids: Iterable<string>) => Array.from(ids, (id) => this.#replica(id, nowMs));
      return {
        name: service.name,
        replicas: observed(wanted),
        others: observed(statuses.keys().filter((id) => !wanted.has(id))),
        isStopped: wanted.size === 0 && replicaIds.some((id) => statusOf(id) === "stopped"),
      };
    });
    return {
      subject: name,
      name,
      applicationIds: apps.idsOf(name),
      services,
      rollout: {
        revision: numberOf(revision),
        servingRevision: numberOf(lastComplete(serving, apps.revisions.get(name, serving))),
        isPartlyKept: isPartial(serving),
        phase,
        problem,
        failures: new Map(rollout.failures.map((each) => [numberOf(each.revision), each.problem])),
        isOld: revision === serving || nowMs - Number(changedAtMs) > OLD_ROLLOUT_MS,
        isRollingBack: phase === "failed" && addedIds.length > 0,
        stoppedServices: apps.revisions.get(name, revision)?.stoppedServices,
        isMigration: rollout.isWithheld,
      },
    };
  }

  #replica(id: string, nowMs: number): ObservedReplica {
    const instances = this.#options.core.reads.instances(id).map((each) => this.#confirmed(each, nowMs));
    // Look at all instances of the replica, not just the preferred one. During a move, the old instance is
    // still serving while the new one starts.
    const serving = instances.find(({ isLive, impairment, workload }) =>
      isLive && impairment?.status !== "stalled" && (isHealthy(workload) || servesUnchecked(workload))
    );
    const best = serving ?? instances.at(0);
    const instance = best &&
      { node: best.nodeName, state: best.workload, absence: best.absence, stall: stallOf(best) };
    return { id, isAvailable: serving !== undefined, instance };
  }

  /**
   * Returns a workload's instance, together with details if its node is unreachable. A node that is back
   * still counts as unreachable for a short time, until it has reported the instance's current state.
   */
  #confirmed(instance: ListedInstance, nowMs: number): ListedInstance & { absence?: Absence } {
    const { nodeId, isLive, workload } = instance;
    const before = this.#outdated.get(workload);
    if (isLive && before !== undefined && this.#options.core.reads.presence(nodeId).isUnconfirmed) {
      before.returnedMs ??= nowMs;
      const absence = { ...before.absence, isEnding: true };
      if (nowMs - before.returnedMs < CONFIRM_MS) return { ...instance, isLive: false, absence };
    }
    const absence = this.#absenceOf(instance, nowMs);
    if (isLive || absence === undefined) this.#outdated.delete(workload);
    else this.#outdated.set(workload, { absence });
    return { ...instance, absence };
  }

  #absenceOf({ nodeId, isLive, workload }: ListedInstance, nowMs: number): Absence | undefined {
    const { core, lastRun, startedMs } = this.#options;
    const shutdown = this.#shutdowns.get(nodeId);
    const isStopping = hasReason(workload, "node-shutting-down");
    if (isLive && shutdown === undefined && !isStopping) return undefined;
    const { life, incarnation, lastAliveMs } = core.reads.presence(nodeId);
    if (shutdown !== undefined && shutdown.incarnation !== incarnation) this.#shutdowns.delete(nodeId);
    else if (shutdown !== undefined || isStopping) return { kind: "node-shutdown", sinceMs: nowMs };
    if (isLive) return undefined;
    const kind = life === "left" ? "agent-stopped" : "node-down";
    if (lastAliveMs === undefined && lastRun !== undefined && nowMs - startedMs < JOINING_MS) {
      return { ...this.#unseen(lastRun), ...life && { kind } };
    }
    return { kind, sinceMs: Math.min(nowMs, lastAliveMs ?? nowMs), ...this.#withoutAgent(nodeId, workload) };
  }

  /**
   * Returns the signs that a workload is still working while its node's agent is down: whether that node's
   * proxy still serves, and when the workload was last seen working.
   */
  #withoutAgent(
    nodeId: string,
    { id, mirrored, status, sourceRequest }: WorkloadState,
  ): Pick<Absence, "isProxied" | "workedMs"> {
    const { core } = this.#options;
    const writtenMs = mirrored ? core.unattendedWriteMs(id) : undefined;
    if (sourceRequest === undefined || !usesHttp(sourceRequest)) return { workedMs: writtenMs };
    if (status === "sleeping") return {};
    const { isUp: isProxied, answeredMs } = core.agentlessProxy(nodeId);
    return { isProxied, workedMs: answeredMs && Math.min(answeredMs, writtenMs ?? Infinity) };
  }

  #unseen({ untilMs, wasStopped }: LastRun): Absence {
    const kind = wasStopped ? "agent-stopped" : "node-down";
    return { kind, sinceMs: untilMs, isUnseen: true, isProxied: this.#options.wasProxyAdopted };
  }
}

function stallOf({ impairment, workload }: ListedInstance): string | undefined {
  if (impairment?.status === "stalled") return impairment.reason;
  return workload.status === "backing-off" && workload.givenUp || workload.stall?.reason;
}
