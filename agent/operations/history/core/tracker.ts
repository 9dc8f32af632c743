import { create } from "@bufbuild/protobuf";
import {
  type StoredIncident,
  StoredIncidentSchema,
  Visibility,
} from "../../../../proto/gen/hypercore/v1/history_pb.ts";
import { BRIEF_UPDATE_MS } from "../../../apps/core/downtimes.ts";
import { isHealthy } from "../../../cluster/core/instances.ts";
import { usesHttp } from "../../../spec/routing.ts";
import { examine, type Fault, type Memory } from "./faults.ts";
import { RELAPSE_MS } from "./limits.ts";
import { shifted } from "./merge.ts";
import {
  isAboutNode,
  isOfPredecessor,
  type Observation,
  type ObservedReplica,
  type ObservedService,
  topicOf,
  withoutSecrets,
} from "./observation.ts";
import { ended, endOf, progressOf } from "./outcomes.ts";

/**
 * When this node observes an application for the incident history, and how well it could see the cluster at
 * that time.
 */
export interface Moment {
  /** Time of the observation, in milliseconds since the Unix epoch. */
  nowMs: number;
  visibility: Visibility;
  /**
   * End of the last period in which this node had no majority, in milliseconds since the Unix epoch. If
   * another node went silent before then, the cause may be this node's own isolation.
   */
  cutOffUntilMs?: number;
  /** The incidents recorded so far for the observed application or workload. */
  incidents: readonly StoredIncident[];
}

/**
 * What the incident history remembers about an application or standalone workload from one observation to the
 * next.
 */
interface SubjectMemory {
  replicas: Map<string, Memory>;
  /** Revision number and phase of the application's rollout. */
  rollout: string;
  /** When each stopped service began to stop, by service name, in milliseconds since the Unix epoch. */
  stoppedMs: Map<string, number>;
  /** While an update is in progress, the incidents that will be recorded if it fails. */
  update?: StoredIncident[];
}

/** Derives incidents from successive observations of applications and workloads. See docs/explanations/cluster.md. */
export class IncidentTracker {
  readonly #subjects = new Map<string, SubjectMemory>();

  /**
   * Updates the incidents of an application or workload from its current state. Returns the incidents that
   * are new or may have changed.
   */
  observe(observation: Observation, moment: Moment): StoredIncident[] {
    const { subject, name, applicationIds } = observation;
    const { earlier = [], own = [] } = Object.groupBy(
      moment.incidents,
      (each) => isOfPredecessor(each, applicationIds) ? "earlier" : "own",
    );
    // Close the open incidents of an earlier application with the same name, whose removal this node has
    // missed.
    const removal = { ...moment, observation: { subject, name, services: [] }, faults: new Map() };
    return [
      ...earlier.filter(({ endedAtMs }) => endedAtMs === 0).map((each) => advance(each, removal)),
      ...this.#observe(observation, { ...moment, incidents: own }),
    ];
  }

  /**
   * Shifts the stored times of updates and service stops by `stepMs`, after the system clock has jumped by
   * that amount.
   */
  clockStepped(stepMs: number): void {
    for (const memory of this.#subjects.values()) {
      memory.update &&= memory.update.map((each) => shifted(each, stepMs));
      for (const [name, atMs] of memory.stoppedMs) memory.stoppedMs.set(name, atMs + stepMs);
    }
  }

  #observe(observation: Observation, moment: Moment): StoredIncident[] {
    const { subject, services, rollout } = observation;
    const before = this.#subjects.get(subject);
    const memory: SubjectMemory = {
      replicas: new Map(),
      rollout: `${rollout?.revision} ${rollout?.phase}`,
      stoppedMs: new Map(
        services.filter(isStoppedOrStopping).map((
          { name },
        ) => [name, before?.stoppedMs.get(name) ?? moment.nowMs]),
      ),
    };
    const faults = new Map<string, Fault>();
    const open = new Map(
      moment.incidents.filter(({ endedAtMs }) => endedAtMs === 0).map((each) => [topicOf(each), each]),
    );
    for (const service of services) {
      for (const fault of faultsOf(service, { before, memory, ...moment })) {
        faults.set(fault.id, fault);
        const incident = withFault(fault, { observation, service, open, ...moment });
        open.set(topicOf(incident), incident);
      }
    }
    const advanced = (incident: StoredIncident) => advance(incident, { observation, faults, ...moment });
    const isPending = rollout !== undefined && before?.update?.[0].revision === rollout.revision;
    const update = () => isPending && before?.update || beginUpdate(observation, { ...moment, before });
    if (rollout?.phase === "rolling") memory.update = update().map(advanced);
    // An update that a later revision has interrupted is an incident if it had kept a service down for long.
    const interrupted = isPending ? [] : before?.update ?? [];
    const cause = rollout?.failures?.get(interrupted.at(0)?.revision ?? 0);
    const isLong = ({ outageMs, downSinceMs }: StoredIncident) =>
      outageMs + (downSinceMs && moment.nowMs - downSinceMs) >= BRIEF_UPDATE_MS;
    if (cause !== undefined && interrupted.some(isLong)) {
      for (const each of interrupted) {
        open.getOrInsert(topicOf(each), { ...each, reason: withoutSecrets(cause) });
      }
    }
    // Record a failed update only if this node saw the rollout's state change. Other nodes, such as one that
    // has just joined, fetch the incident from their peers instead.
    const isNews = before !== undefined && before.rollout !== memory.rollout && !rollout?.isOld;
    // Record an incident for a failed rollout of a new revision. Skip a rollout of the revision that is
    // already serving: it only adapts the application to added or removed nodes, and its status "failed" is
    // left over from an earlier update.
    if (
      rollout?.phase === "failed" && rollout.revision !== rollout.servingRevision && (isPending || isNews)
    ) {
      const reason = withoutSecrets(rollout.problem);
      const { isPartlyKept = false } = rollout;
      for (const each of update()) {
        open.getOrInsert(topicOf(each), { ...each, reason, isPartlyKept });
      }
    }
    if (services.length === 0 && rollout === undefined) this.#subjects.delete(subject);
    else this.#subjects.set(subject, memory);
    return Array.from(open.values(), advanced);
  }
}

function isStoppedOrStopping({ isStopped, replicas }: ObservedService): boolean {
  if (replicas.length === 0) return isStopped === true;
  return replicas.every(({ instance }) => instance?.state.status === "stopping");
}

/**
 * Returns the faults of those replicas of a service that should be serving. Also saves the state of every
 * replica in `memory`, to compare with next time.
 */
function faultsOf(
  { replicas, others }: ObservedService,
  { before, memory, nowMs }: { before?: SubjectMemory; memory: SubjectMemory; nowMs: number },
): Fault[] {
  return [...replicas, ...others].flatMap((replica, i) => {
    const found = examine(replica, { before: before?.replicas.get(replica.id), nowMs });
    if (found.memory !== undefined) memory.replicas.set(replica.id, found.memory);
    return i < replicas.length && found.fault || [];
  });
}

/**
 * Adds a fault to the incident that it belongs to, and returns that incident. This is an ongoing incident,
 * one that has just ended, or a new one.
 */
function withFault(
  fault: Fault,
  options: Moment & {
    observation: Observation;
    service: ObservedService;
    open: ReadonlyMap<string, StoredIncident>;
  },
): StoredIncident {
  const { observation: { subject, name, applicationIds }, service, open, incidents, nowMs, visibility } =
    options;
  const { id, kind, node, state: { startedAtMs, sourceRequest }, sinceMs } = fault;
  const about = { subject, name, service: service.name, kind, node, revision: 0 };
  const topic = topicOf(about);
  const last = incidents.findLast((each) => topicOf(each) === topic && each.endedAtMs <= nowMs);
  // Treat a new crash or failed health check as a continuation of an incident that has just ended. Do not if
  // this node was cut off from the majority during only one of the two. Its observations from that time are
  // unreliable, and must stay separate so that other nodes' records can replace them.
  const isRelapse = last !== undefined && (kind === "crash" || kind === "unhealthy") &&
    nowMs - last.endedAtMs < RELAPSE_MS &&
    (last.visibility === Visibility.MINORITY) === (visibility === Visibility.MINORITY);
  const recent = isRelapse ? last : undefined;
  const known = open.get(topic) ??
    (recent && { ...recent, endedAtMs: 0, replicas: {}, count: recent.count + Number(fault.count === 0) });
  const wasCutOff = kind === "node-down" && sinceMs < (options.cutOffUntilMs ?? 0);
  const incident = known ?? create(StoredIncidentSchema, {
    ...about,
    applicationId: applicationIds?.[0],
    // Start the new incident no earlier than the end of the previous one. Overlapping records count as the
    // same incident, so the previous one would be overwritten.
    startedAtMs: Math.max(sinceMs, last?.endedAtMs ?? 0),
    visibility: fault.isUnseen ? Visibility.NONE : wasCutOff ? Visibility.MINORITY : visibility,
    hasGap: fault.isUnseen && isAboutNode(fault),
    isNoticedLate: kind === "stalled" && !fault.state.stall?.waitedMs,
  });
  // A crash of the only available replica counts as an outage, even if the replica has restarted before this
  // observation.
  const isAlone = ![...service.replicas, ...service.others].some((each) =>
    each.id !== id && each.isAvailable
  );
  return {
    ...incident,
    // Reclassify the incident if it turns out to be a machine shutdown. A shutdown becomes known only after
    // the node's agent has begun to stop.
    kind: kind === "node-shutdown" ? kind : incident.kind,
    node,
    hasHttp: incident.hasHttp || (!fault.isProxied && sourceRequest !== undefined && usesHttp(sourceRequest)),
    count: Math.max(1, incident.count + fault.count),
    reason: fault.reason || incident.reason,
    replicas: { [id]: Number(startedAtMs), ...incident.replicas },
    outageMs: incident.outageMs + Number(kind === "crash" && fault.count > 0 && isAlone),
  };
}

/**
 * Returns the incidents to record when an application's update begins: one for the update itself, and one for
 * the outage of each service. They are provisional, and are recorded in case the update fails.
 */
function beginUpdate(
  { subject, name, applicationIds, services, rollout }: Observation,
  { nowMs, visibility, before }: Moment & { before?: SubjectMemory },
): StoredIncident[] {
  const { revision, servingRevision, stoppedServices = [], isMigration } = rollout!;
  const stoppedMs = (service: string) => before?.stoppedMs.get(service) ?? nowMs;
  const update = {
    subject,
    name,
    applicationId: applicationIds?.[0],
    kind: "failed-update" as const,
    startedAtMs: Math.min(nowMs, ...stoppedServices.map(stoppedMs)),
    isNoticedLate: before === undefined && servingRevision > 0,
    count: 1,
    visibility,
    revision,
    servingRevision,
  };
  return [
    create(StoredIncidentSchema, { ...update, isStoppedByClient: isMigration }),
    ...services.flatMap(({ name: service, replicas, isStopped }) => {
      if (isStopped && stoppedServices.includes(service)) {
        const stop = { isStoppedByClient: true, downSinceMs: stoppedMs(service) };
        return create(StoredIncidentSchema, { ...update, ...stop, service });
      }
      return replicas.length > 0 ? create(StoredIncidentSchema, { ...update, service }) : [];
    }),
  ];
}

/** The observed state of an application or workload, and the faults of its replicas by replica id. */
interface Findings extends Moment {
  observation: Observation;
  faults: ReadonlyMap<string, Fault>;
}

/** Updates an ongoing incident with a new observation, which may end the incident. */
function advance(before: StoredIncident, findings: Findings): StoredIncident {
  const { observation: { services, respawns }, nowMs, visibility } = findings;
  const service = services.find(({ name }) => name === before.service);
  const isLeft = (replica: ObservedReplica) =>
    isLeftToOwnIncident(replica, { ...findings, incident: before });
  const affected = service?.replicas.filter(({ id }) => id in before.replicas) ?? [];
  const causes = affected.map(({ id }) => findings.faults.get(id));
  if (before.kind === "stalled" && causes.length > 0 && causes.every((each) => each?.kind === "node-down")) {
    const endedAtMs = Math.max(...causes.map((each) => each!.sinceMs));
    const until = withOutage(before, { ...findings, nowMs: endedAtMs });
    return ended(until, { outcome: "node-failed", outcomeDetail: "", endedAtMs });
  }
  const isHandedOver = affected.length > 0 && affected.every(isLeft);
  const counted = withOutage(before, { ...findings, service: isHandedOver ? undefined : service });
  const incident = withoutUnattendedTime(counted, affected);
  if (incident.kind === "failed-update") return advanceUpdate(incident, findings);
  const isOver = incident.downSinceMs === 0 &&
    affected.every((each) => each.isAvailable && each.instance?.absence === undefined || isLeft(each));
  if (!isOver) return { ...incident, ...progressOf(incident, { affected, visibility, respawns }) };
  return ended(incident, { ...endOf(incident, { affected, service }), endedAtMs: nowMs });
}

/**
 * Returns whether a replica should be left out of the incident of a node's outage, because it now has a
 * different fault with its own incident, such as a crash.
 *
 * A crash right after a node failure may be a consequence of that failure. Such a replica stays in the node's
 * incident for as long as it is being restarted.
 */
function isLeftToOwnIncident(
  { id }: ObservedReplica,
  { incident, faults, incidents }: Findings & { incident: StoredIncident },
): boolean {
  const fault = faults.get(id);
  if (!isAboutNode(incident) || fault === undefined || isAboutNode(fault)) return false;
  return incident.kind === "agent-stopped" || fault.kind === "stalled" || fault.state.status === "failed" ||
    incidents.some(({ kind, endedAtMs, startedAtMs, replicas }) =>
      kind === fault.kind && endedAtMs === 0 && startedAtMs < incident.startedAtMs && id in replicas
    );
}

/** Starts or ends the outage of an incident's service, depending on whether any replica is available. */
function withOutage(
  incident: StoredIncident,
  { observation, service, faults, nowMs }: Findings & { service?: ObservedService },
): StoredIncident {
  const { replicas = [], others = [] } = service ?? {};
  const { kind, startedAtMs, outageMs, downSinceMs } = incident;
  const causes = replicas.flatMap(({ id }) => faults.get(id) ?? []);
  const isExplained = replicas.length > 0 && causes.length === replicas.length;
  const isWanted = replicas.length > 0 || awaitsStart(incident, observation);
  const isDown = isWanted && ![...replicas, ...others].some(({ isAvailable }) => isAvailable) &&
    !(kind === "failed-update" && isExplained);
  const hasHealthCheck = incident.hasHealthCheck ||
    [...replicas, ...others].some(({ instance }) => instance?.state.health);
  if (isDown === downSinceMs > 0) return { ...incident, hasHealthCheck };
  if (!isDown) {
    return {
      ...incident,
      hasHealthCheck,
      outageMs: outageMs + Math.max(1, nowMs - downSinceMs),
      downSinceMs: 0,
    };
  }
  // Determine when the service's outage began, which is when its last replica was lost. That can be earlier
  // than now, because a node's failure is detected with a delay. If this agent was not running during the
  // failure, it also counts the replicas that it has no information about as lost.
  const isUnwatched = outageMs === 0 && causes.some((fault) => fault.isUnseen && isAboutNode(fault)) &&
    replicas.every(({ id, instance }) => faults.has(id) || instance === undefined);
  const sinceMs = isExplained || isUnwatched ? Math.max(...causes.map(({ sinceMs }) => sinceMs)) : nowMs;
  return { ...incident, hasHealthCheck, downSinceMs: Math.max(sinceMs, startedAtMs + outageMs) };
}

/**
 * Returns whether an incident's service is still stopped for an update. It stays stopped until the next
 * rollout succeeds.
 */
function awaitsStart(
  { isStoppedByClient, service }: StoredIncident,
  { services, rollout }: Observation,
): boolean {
  return isStoppedByClient && rollout?.phase !== "done" &&
    services.some(({ name, isStopped }) => name === service && isStopped);
}

/**
 * Shortens the downtime of an incident by the time during which only the node's agent was down, while the
 * replicas kept working.
 */
function withoutUnattendedTime(
  incident: StoredIncident,
  affected: readonly ObservedReplica[],
): StoredIncident {
  const { downSinceMs, unattendedMs } = incident;
  if (!isAboutNode(incident) || downSinceMs === 0) return incident;
  const running = affected.flatMap(({ instance }) => instance && isHealthy(instance.state) ? instance : []);
  const workedMs = Math.max(downSinceMs, ...running.map(({ absence }) => absence?.workedMs ?? 0));
  return { ...incident, downSinceMs: workedMs, unattendedMs: unattendedMs + workedMs - downSinceMs };
}

/**
 * Updates the incident of a failed update. The incident lasts until the previous revision is fully restored,
 * or a later revision is serving.
 */
function advanceUpdate(
  incident: StoredIncident,
  { observation, faults, nowMs }: Findings,
): StoredIncident {
  const { rollout, services } = observation;
  const isLatest = rollout?.revision === incident.revision;
  // A failed update is still being rolled back while the rollout runs or a replica is unavailable. Ignore
  // replicas that are unavailable due to a fault such as a crash, because each fault is recorded as a
  // separate incident.
  const isRestoring = isLatest && (rollout.phase === "rolling" || rollout.isRollingBack ||
    services.some(({ replicas }) => replicas.some(({ id, isAvailable }) => !isAvailable && !faults.has(id))));
  if (isRestoring || incident.downSinceMs > 0 || awaitsStart(incident, observation)) {
    return { ...incident, outcome: "pending" };
  }
  const outcome = isLatest ? "recovered" : rollout === undefined ? "removed" : "replaced";
  return ended(incident, { outcome, outcomeDetail: "", endedAtMs: nowMs });
}
