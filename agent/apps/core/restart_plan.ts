/**
 * Decides in which order `restart` restarts replicas, and when it may continue with the next. See
 * docs/explanations/applications.md.
 */

import type { Service, ServiceRelease } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { hasEnded, isHealthy, isServing, servesUnchecked } from "../../cluster/core/instances.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import { MIN_UPTIME_MS } from "../../spec/limits.ts";
import { MAX_LONE_RESTARTS, OPTIONAL_HEALTH_MS, READY_MS, RESTART_UPTIME_MS } from "./limits.ts";
import { endOf } from "./readiness.ts";
import { inOrder, inStages } from "./releases.ts";
import { type DesiredReplica, desiredReplicas } from "./situation.ts";
import type { Observed } from "./problems.ts";

/** A step of a restart. The steps run one after another. */
export type RestartStep =
  /**
   * Reruns replicas that have completed or failed. They get new containers, because a workload that has
   * finished can never start again.
   */
  | { kind: "rerun"; ids: string[] }
  /**
   * A step for one replica. `begin` starts its restart, `wait` waits until it is ready, and `restart` does
   * both. `takesOver` is set if it must afterwards handle the requests of another replica, while that one is
   * restarted.
   */
  | { kind: "begin" | "wait" | "restart"; replica: DesiredReplica; takesOver?: boolean };

export interface RestartRequest extends Observed {
  /** Names of the services to restart. If the list is empty, all services are restarted. */
  services: readonly string[];
  /** Returns the ids of the replicas that belong to the other members of a replica's stateful set. */
  otherMembers(replica: DesiredReplica): readonly string[];
}

/**
 * Returns the steps that restart services, each after its dependencies. A serving replica is stopped only
 * while the other replicas of its service or stateful set are serving. Replicas that are down do not wait for
 * each other, because they may need each other to become healthy.
 */
export function restartSteps(releases: readonly ServiceRelease[], request: RestartRequest): RestartStep[] {
  const { instances, completedIds } = request;
  const services = releases.map(({ service }) => service);
  const names = withDependents(services, request.services);
  const chosen = desiredReplicas({ services: releases }).filter((each) => names.has(serviceOf(each)));
  const ended = chosen.filter(({ id }) =>
    completedIds.includes(id) || (instances.has(id) && hasEnded(instances.get(id)!.workload))
  );
  const serves = ({ id }: DesiredReplica) => instances.has(id) && isServing(instances.get(id)!.workload);
  const left = new Set(chosen).difference(new Set(ended));
  const begun = new Set<DesiredReplica>();
  const steps: RestartStep[] = [];
  const begin = (replica: DesiredReplica) => {
    left.delete(replica);
    begun.add(replica);
    steps.push({ kind: "begin", replica });
  };
  const finish = (isDue: (replica: DesiredReplica) => boolean, { takesOver = false } = {}) => {
    for (const replica of [...begun].filter(isDue)) {
      begun.delete(replica);
      steps.push({ kind: "wait", replica, takesOver });
    }
  };
  for (const stage of inStages(services)) {
    const isInStage = (each: DesiredReplica) => stage.some(({ name }) => name === serviceOf(each));
    const ids = ended.filter(isInStage).map(({ id }) => id);
    if (ids.length > 0) steps.push({ kind: "rerun", ids });
    for (const replica of chosen.filter(isInStage)) {
      if (!left.delete(replica)) continue;
      finish((other) => waitsFor(replica, other));
      if (!serves(replica)) {
        begin(replica);
        continue;
      }
      const members = request.otherMembers(replica);
      const isPeer = (other: DesiredReplica) =>
        serviceOf(other) === serviceOf(replica) || members.includes(other.id);
      [...left].filter((other) => isPeer(other) && !serves(other)).forEach(begin);
      finish(isPeer, { takesOver: true });
      steps.push({ kind: "restart", replica, takesOver: left.values().some(isPeer) });
    }
  }
  finish(() => true);
  return steps;
}

/** Returns why a replica cannot be restarted or watched; undefined if it can. */
export function absenceOf(instance: ListedInstance | undefined): string | undefined {
  if (instance === undefined) return "no node runs it";
  return instance.isLive ? undefined : `its node "${instance.nodeName}" is unreachable`;
}

/** Decides from successive observations of a restarted replica whether it is ready. Times are monotonic milliseconds. */
export class RestartWatch {
  readonly #options: { generation: bigint; takesOver?: boolean; beganMs: number };
  #firstRestarts: number | undefined;
  /**
   * The instance number (generation) of the replica's instance that is serving, and since when it has been
   * serving.
   */
  #serving: { generation: bigint; sinceMs: number } | undefined;

  /**
   * `generation` is the replica's instance number before the restart, which tells the old instance from the
   * new one.
   */
  constructor(options: { generation: bigint; takesOver?: boolean; beganMs: number }) {
    this.#options = options;
  }

  /**
   * Returns `{ problem }` if the replica has failed, `{}` once it is ready, and undefined while it is still
   * starting.
   */
  observe(instance: ListedInstance | undefined, nowMs: number): { problem?: string } | undefined {
    if (!instance?.isLive) return { problem: absenceOf(instance) };
    const { workload } = instance;
    const { status, health, generation, restarts } = workload;
    const waitedMs = nowMs - this.#options.beganMs - (workload.sourceRequest?.health?.startPeriodMs ?? 0);
    const pending = waitedMs < READY_MS
      ? undefined
      : { problem: `it is not ready after ${READY_MS / 60_000} minutes` };
    if (status === "completed") return {};
    if (status === "failed") return { problem: endOf(workload) };
    // Keep waiting while the replica's generation (its count of starts) has not increased. Until then, this
    // node still sees the replica's state from before the restart.
    if (generation <= this.#options.generation) return pending;
    if (status === "stopped") return { problem: "it was stopped" };
    this.#firstRestarts ??= restarts;
    if (status === "backing-off" && restarts - this.#firstRestarts >= MAX_LONE_RESTARTS) {
      return { problem: `it keeps failing: ${endOf(workload)}` };
    }
    if (!isServing(workload) && !(servesUnchecked(workload) && waitedMs >= OPTIONAL_HEALTH_MS)) {
      this.#serving = undefined;
      return health === "unhealthy" ? { problem: `it is unhealthy: ${workload.healthReason}` } : pending;
    }
    if (this.#serving?.generation !== generation) this.#serving = { generation, sinceMs: nowMs };
    const isChecked = health !== "" && isHealthy(workload);
    // Choose how long the restarted replica must be up before it counts as ready. `takeoverMs` applies if the
    // replica must handle the requests while the next one restarts, and `aloneMs` applies otherwise.
    // `takeoverMs` includes a short wait even after a passed health check, so that other nodes can route to
    // the replica again.
    const [aloneMs, takeoverMs] = isChecked ? [0, RESTART_UPTIME_MS] : [RESTART_UPTIME_MS, MIN_UPTIME_MS];
    return nowMs - this.#serving.sinceMs >= (this.#options.takesOver ? takeoverMs : aloneMs) ? {} : undefined;
  }
}

/**
 * Returns the named services (all if `named` is empty), plus the services that depend on them through
 * `depends_on` with `restart: true`.
 */
function withDependents(services: readonly Service[], named: readonly string[]): Set<string> {
  const names = new Set(named);
  for (const { name, dependsOn } of inOrder(services)) {
    if (named.length === 0 || dependsOn.some(({ service, restart }) => restart && names.has(service))) {
      names.add(name);
    }
  }
  return names;
}

function waitsFor({ release }: DesiredReplica, other: DesiredReplica): boolean {
  return release.service.dependsOn.some(({ service, condition }) =>
    service === serviceOf(other) && condition === "healthy"
  );
}

function serviceOf({ release }: DesiredReplica): string {
  return release.service.name;
}
