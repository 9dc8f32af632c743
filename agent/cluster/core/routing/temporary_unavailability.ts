import type { WorkloadState } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { BACKOFF_FIRST_MS } from "../../../spec/restart_policy.ts";
import { hasReason } from "../../../spec/state_reasons.ts";
import { type Instance, type InstanceIndex, isRoutable } from "../instances.ts";
import { MAX_SWITCH_MS } from "../limits.ts";
import type { Serving } from "./service_plan.ts";

/**
 * How long after startup an agent takes to learn about services that were already temporarily unavailable, in
 * milliseconds.
 */
export const CATCH_UP_MS = 30_000;

/**
 * Availability of a service. `switching` means temporarily unavailable: the service has served before and is
 * expected back, so clients wait for it. If a service is `down`, clients are rejected immediately.
 */
export type Availability = "serving" | "switching" | "down";

export interface UnavailabilityOptions {
  instances: InstanceIndex;
  serving: Serving;
  /** Reports whether a workload has a tombstone. */
  isStopped: (id: string) => boolean;
  /**
   * Returns a workload's instance that still receives requests although its node's agent is down. Undefined
   * if there is none.
   */
  unattended: (id: string) => Instance | undefined;
  /** Returns whether another node is about to start a workload that exists only on unreachable nodes. */
  failsOverSoon: (id: string) => boolean;
}

/** A service of an application, or a standalone workload. */
interface Service {
  /** Identifies the service: `APPLICATION/SERVICE`, or the id of a standalone workload. */
  key: string;
  availability: Availability;
  /**
   * Ids of the service's workloads. Includes workloads that no longer exist but were the last to serve its
   * requests (see `served`).
   */
  ids: readonly string[];
  /**
   * The workload instances that most recently served the service's requests, and the instances that a
   * rollback would restore. Empty while the service is down.
   */
  served: readonly Instance[];
}

/**
 * The methods with which the code that plans routes and private networks asks whether a service is only
 * temporarily unavailable.
 */
export type UnavailabilityView = Pick<TemporaryUnavailability, "availabilityOf" | "lastServed">;

/**
 * Decides which services are only temporarily unavailable, so that requests and new connections wait for them
 * (rule 7g in docs/development/rules.md). A service that is down stays down until it serves again. Times are
 * monotonic, in milliseconds.
 */
export class TemporaryUnavailability {
  readonly #options: UnavailabilityOptions;
  readonly #byKey = new Map<string, Service>();
  readonly #byId = new Map<string, Service>();
  /**
   * The temporarily unavailable services, each with the time at which it will count as down, earliest first.
   */
  readonly #deadlines = new Map<Service, number>();
  readonly #touched = new Set<Service>();
  /**
   * The services of which this agent does not know yet whether they were serving requests before it started.
   * The set is cleared shortly after startup.
   */
  readonly #unknown = new Set<Service>();
  #caughtUpMs?: number;

  constructor(options: UnavailabilityOptions) {
    this.#options = options;
  }

  /** Returns the availability of the service to which a workload belongs. */
  availabilityOf(id: string): Availability {
    return this.#byId.get(id)?.availability ?? "down";
  }

  /**
   * While a workload's service is temporarily unavailable, returns the workload's instance that last served
   * requests. This keeps the workload's names and ports routed even while no node has an instance.
   */
  lastServed(id: string): Instance | undefined {
    const service = this.#byId.get(id);
    return service?.availability === "switching"
      ? service.served.find(({ state }) => state.id === id)
      : undefined;
  }

  /** Marks a workload for re-evaluation after a change of its instances or their nodes. */
  touch(id: string): void {
    const before = this.#byId.get(id);
    const state = this.#options.instances.of(id).at(0)?.state;
    const service = state === undefined ? before : this.#serviceOf(state);
    if (service === undefined) return;
    this.#touched.add(service);
    if (service === before) return;
    this.#byId.set(id, service);
    service.ids = [...service.ids, id];
    if (before === undefined) return;
    // The workload now belongs to another service, because an update has turned a standalone workload into an
    // application. Remove it from its earlier service.
    before.ids = before.ids.filter((each) => each !== id);
    before.served = before.served.filter(({ state }) => state.id !== id);
    this.#touched.add(before);
  }

  /**
   * Schedules a new evaluation of all services that may be temporarily unavailable. Called when a rollout
   * changes, or when a failover becomes possible or impossible.
   */
  reconsider(): void {
    for (const service of [...this.#deadlines.keys(), ...this.#unknown]) this.#touched.add(service);
  }

  /**
   * Re-evaluates the availability of the services that were marked as changed, or whose deadline has passed.
   * Returns the ids of the workloads whose availability has changed.
   */
  update(nowMs: number): string[] {
    if (nowMs >= this.nextMs()) this.reconsider();
    this.#caughtUpMs ??= nowMs + CATCH_UP_MS;
    if (this.#unknown.size > 0 && nowMs >= this.#caughtUpMs) this.#unknown.clear();
    const changed: string[] = [];
    for (const service of this.#touched) {
      const { availability, ids } = service;
      if (this.#unknown.has(service)) this.#presumeServed(service);
      this.#decide(service, nowMs);
      this.#forgetVanished(service);
      if (service.availability !== availability) changed.push(...ids);
    }
    this.#touched.clear();
    return changed;
  }

  /** Returns the time at which {@linkcode update} must be called next. */
  nextMs(): number {
    return this.#deadlines.values().next().value ?? Infinity;
  }

  #serviceOf({ id, sourceRequest }: WorkloadState): Service {
    const replica = sourceRequest?.replica;
    const key = replica ? `${replica.application}/${replica.service}` : id;
    let service = this.#byKey.get(key);
    if (service === undefined) {
      this.#byKey.set(key, service = { key, availability: "down", ids: [], served: [] });
      this.#unknown.add(service);
    }
    return service;
  }

  /**
   * Infers whether a service served before this agent started. An application's service has served if it was
   * part of a successful rollout. A standalone workload has served if it has run before.
   */
  #presumeServed(service: Service): void {
    const { instances, serving } = this.#options;
    const [first] = service.ids.flatMap((id) => instances.of(id));
    const replica = first?.state.sourceRequest?.replica;
    // If the replica belongs to no known rollout, postpone the decision whether its service has served
    // before. The rollout's record may not have reached this node yet.
    if (replica !== undefined && !serving.isWanted(replica)) return;
    this.#unknown.delete(service);
    if (first === undefined || service.served.length > 0) return;
    const { generation, status } = first.state;
    if (replica !== undefined || generation > 1n || status === "backing-off") service.served = [first];
  }

  #decide(service: Service, nowMs: number): void {
    const { instances } = this.#options;
    const deadlineMs = this.#deadlines.get(service) ?? nowMs + MAX_SWITCH_MS;
    const serving = service.ids.flatMap((id) =>
      instances.live(id).find(({ state }) => isRoutable(state)) ??
        this.#options.unattended(id) ?? []
    );
    if (serving.length > 0) {
      const ids = new Set(serving.map(({ state }) => state.id));
      const earlier = service.served.filter(({ state }) => !ids.has(state.id) && this.#isSelected(state));
      service.served = [...serving, ...earlier];
      service.availability = "serving";
    } else if (service.served.length > 0 && nowMs < deadlineMs && this.#isExpected(service)) {
      service.availability = "switching";
    } else {
      service.served = [];
      service.availability = "down";
    }
    if (service.availability === "switching") this.#deadlines.set(service, deadlineMs);
    else this.#deadlines.delete(service);
  }

  #isExpected({ ids, served }: Service): boolean {
    const { instances, serving, isStopped, failsOverSoon } = this.#options;
    const [{ state: last }] = served;
    const replica = last.sourceRequest?.replica;
    if (replica === undefined ? isStopped(last.id) : !serving.isWanted(replica)) return false;
    const present = ids.filter((id) => !this.#isMissing(id, served));
    // No node has an instance any more. A replica will come back, because the application's controller
    // restarts it. A standalone workload may come back only if its volumes are mirrored, because a mirror may
    // be taking over.
    if (present.length === 0) return replica !== undefined || last.mirrored;
    if (served.some(({ state }) => !present.includes(state.id) && this.#isSelected(state))) return true;
    return present.some((id) => {
      const live = instances.live(id);
      return live.length > 0 ? live.some(({ state }) => isAboutToServe(state)) : failsOverSoon(id);
    });
  }

  /**
   * Returns whether a workload no longer exists on any node. Ignores a dead node from which the workload has
   * already failed over.
   */
  #isMissing(id: string, served: Service["served"]): boolean {
    const { instances } = this.#options;
    const lastOn = served.find(({ state }) => state.id === id)?.nodeId;
    if (lastOn !== undefined && instances.isLive(lastOn)) return instances.live(id).length === 0;
    return instances.of(id).every(({ state }) => state.status === "stopping");
  }

  #isSelected({ id, sourceRequest }: WorkloadState): boolean {
    const { serving } = this.#options;
    const replica = sourceRequest?.replica;
    return replica !== undefined && serving.isWanted(replica) && serving.has(replica.application, id);
  }

  #forgetVanished(service: Service): void {
    const served = new Set(service.served.map(({ state }) => state.id));
    for (const id of service.ids) {
      if (!served.has(id) && this.#options.instances.of(id).length === 0) this.#byId.delete(id);
    }
    service.ids = service.ids.filter((id) => this.#byId.has(id));
    if (service.ids.length === 0) this.#byKey.delete(service.key);
  }
}

/**
 * Returns whether an instance that is not serving is expected to serve soon. This is the case if it is
 * starting, or is about to be restarted after a first crash. It is not the case if the instance was stopped
 * on request or is crash-looping.
 */
function isAboutToServe(state: WorkloadState): boolean {
  const { status, health, restartAtMs, changedAtMs } = state;
  if (status !== "backing-off") return status === "starting" || health === "starting";
  // The instance is waiting to be restarted. Expect it to serve soon only after its first crash, which shows
  // in a restart delay of at most `BACKOFF_FIRST_MS`. Both times come from the instance's node, so clock skew
  // does not matter.
  return !hasReason(state, "stopped-on-request") && restartAtMs - changedAtMs <= BACKOFF_FIRST_MS;
}
