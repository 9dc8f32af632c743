import type { WorkloadState } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { BACKOFF_FIRST_MS } from "../../../spec/restart_policy.ts";
import { hasReason } from "../../../spec/state_reasons.ts";
import { type Instance, type InstanceIndex, isRoutable } from "./instances.ts";
import { MAX_SWITCH_MS } from "./limits.ts";
import type { Serving } from "./service_plan.ts";

/** Time after its start in which an agent learns of the switches that began before it, milliseconds. */
export const CATCH_UP_MS = 30_000;

/** Clients wait for a service that is `switching`: it has served, and is expected back. One that is `down` refuses them at once. */
export type Availability = "serving" | "switching" | "down";

export interface SwitchingOptions {
  instances: InstanceIndex;
  serving: Serving;
  /** Reports whether a workload has a tombstone. */
  isStopped: (id: string) => boolean;
  /** Returns the instance of a workload that gets requests although its agent is away. */
  unattended: (id: string) => Instance | undefined;
  /** Reports whether another node is about to start a workload that only unreachable nodes have. */
  failsOverSoon: (id: string) => boolean;
}

/** A service of an application, or a workload that belongs to none. */
interface Service {
  /** `APPLICATION/SERVICE`, or the workload's id. */
  key: string;
  availability: Availability;
  /** Ids of its workloads, including those in `served`. */
  ids: readonly string[];
  /** The instances that served last, and those to which a rollback would return. Empty while it is down. */
  served: readonly Instance[];
}

/** What the plans of routes and networks read of {@linkcode Switching}. */
export type SwitchingView = Pick<Switching, "availabilityOf" | "lastServed">;

/**
 * Decides for which services requests and new connections wait (rule 7g in docs/development/rules.md). A service that is down stays
 * so until it serves. Times are monotonic milliseconds.
 */
export class Switching {
  readonly #options: SwitchingOptions;
  readonly #byKey = new Map<string, Service>();
  readonly #byId = new Map<string, Service>();
  /** The services that are switching, with the times at which they are given up, earliest first. */
  readonly #deadlines = new Map<Service, number>();
  readonly #touched = new Set<Service>();
  /** The services that may have served before this agent started. Empty after `#caughtUpMs`. */
  readonly #unknown = new Set<Service>();
  #caughtUpMs?: number;

  constructor(options: SwitchingOptions) {
    this.#options = options;
  }

  /** Returns the availability of the service to which a workload belongs. */
  availabilityOf(id: string): Availability {
    return this.#byId.get(id)?.availability ?? "down";
  }

  /** Returns a workload as it last served, while its service is switching. That keeps its names and ports if no node has it. */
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
    // An update has made an application of the workload.
    before.ids = before.ids.filter((each) => each !== id);
    before.served = before.served.filter(({ state }) => state.id !== id);
    this.#touched.add(before);
  }

  /** Marks all services that may be switching, after a change of a rollout or of what a failover needs. */
  reconsider(): void {
    for (const service of [...this.#deadlines.keys(), ...this.#unknown]) this.#touched.add(service);
  }

  /** Re-evaluates the marked and the overdue services. Returns the ids of the workloads whose availability has changed. */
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

  /** Presumes that a service has served if a rollout has succeeded with it, and another workload if it has run before. */
  #presumeServed(service: Service): void {
    const { instances, serving } = this.#options;
    const [first] = service.ids.flatMap((id) => instances.of(id));
    const replica = first?.state.sourceRequest?.replica;
    // The rollout may arrive later.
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
    // The controller starts a missing replica. Any other workload is missing only while a mirror takes over.
    if (present.length === 0) return replica !== undefined || last.mirrored;
    if (served.some(({ state }) => !present.includes(state.id) && this.#isSelected(state))) return true;
    return present.some((id) => {
      const live = instances.live(id);
      return live.length > 0 ? live.some(({ state }) => isAboutToServe(state)) : failsOverSoon(id);
    });
  }

  /** Reports whether no node has a workload any more. A dead node from which it has failed over does not count. */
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

/** Reports whether an instance that does not serve is starting, or is interrupted without being stopped or crashing again and again. */
function isAboutToServe(state: WorkloadState): boolean {
  const { status, health, restartAtMs, changedAtMs } = state;
  if (status !== "backing-off") return status === "starting" || health === "starting";
  // Both times are from the clock of its node.
  return !hasReason(state, "stopped-on-request") && restartAtMs - changedAtMs <= BACKOFF_FIRST_MS;
}
