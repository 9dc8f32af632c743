import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { type CopyIndex, isRunning, isServing } from "./copies.ts";
import type { ServiceReplica, Serving } from "./service_plan.ts";

/** A workload that belongs to at least one private network. */
export interface NetworkMember {
  id: string;
  /** Host names of the workload in its private networks, in lower case. */
  names: readonly string[];
  /** Owner of the names: the service (`APPLICATION/SERVICE`) of a replica, or the workload's own id. */
  owner: string;
  /**
   * Whether the workload receives new connections to its names. False for a replica while its service sends them only to other
   * replicas.
   */
  isServing: boolean;
  /**
   * Whether the workload can sleep. If so, even connections from the same node must go through the proxy, which wakes the workload.
   */
  canSleep: boolean;
  networks: readonly string[];
  /** Milliseconds since the epoch. */
  createdAtMs: number;
  /**
   * Ids of the nodes with a running copy, in order of preference: nodes with healthy copies first; among equals, this node first.
   * Empty while the workload is not running.
   */
  nodeIds: readonly string[];
}

/**
 * A workload in private networks, with the properties that {@linkcode Serving} needs to choose between the replicas of a service.
 */
interface PlannedMember extends NetworkMember, ServiceReplica {
  /** Application to which a replica belongs; empty for other workloads. */
  application: string;
}

/**
 * Maintains the list of all workloads in private networks, including those on other nodes. {@linkcode update} re-evaluates only the
 * workloads marked with {@linkcode touch}.
 */
export class NetworkPlan {
  readonly #selfId: string;
  readonly #copies: CopyIndex;
  readonly #serving: Serving;
  readonly #members = new Map<string, PlannedMember>();
  readonly #touched = new Set<string>();
  #isServingChanged = false;

  constructor(options: { selfId: string; copies: CopyIndex; serving: Serving }) {
    this.#selfId = options.selfId;
    this.#copies = options.copies;
    this.#serving = options.serving;
  }

  /** Marks a workload for re-evaluation after a change of its copies or their nodes. */
  touch(id: string): void {
    this.#touched.add(id);
  }

  /** Makes the next {@linkcode update} report a change. Must be called when {@linkcode Serving} has selected other replicas. */
  servingChanged(): void {
    this.#isServingChanged = this.#members.size > 0;
  }

  /** Re-evaluates all marked workloads. Reports whether any member of a private network has changed. */
  update(): boolean {
    let isChanged = this.#isServingChanged;
    this.#isServingChanged = false;
    for (const id of this.#touched) {
      const before = this.#members.get(id);
      const after = this.#plan(id);
      if (after === undefined ? before === undefined : before !== undefined && areSame(before, after)) {
        continue;
      }
      isChanged = true;
      if (after === undefined) this.#members.delete(id);
      else this.#members.set(id, after);
    }
    this.#touched.clear();
    return isChanged;
  }

  /** Returns all members of private networks, unordered. */
  list(): NetworkMember[] {
    const receivers = new Set<PlannedMember>();
    for (const [, replicas] of Map.groupBy(this.#members.values(), ({ owner }) => owner)) {
      for (const each of this.#serving.choose(replicas[0].application, replicas)) receivers.add(each);
    }
    const present = new Set(
      this.#members.values().flatMap(({ application, networks }) =>
        networks.map((each) => `${application}.${each}`)
      ),
    );
    return Array.from(this.#members.values(), (member) => {
      const { id, owner, canSleep, networks, createdAtMs, nodeIds } = member;
      // The services of an application look up `NAME.APPLICATION` first, so such a name would get their connections to `NAME`.
      const names = member.names.filter((name) => {
        const last = name.slice(name.lastIndexOf(".") + 1);
        return last === name || last === member.application ||
          !networks.some((each) => present.has(`${last}.${each}`));
      });
      return { id, names, owner, canSleep, networks, createdAtMs, nodeIds, isServing: receivers.has(member) };
    });
  }

  #plan(id: string): PlannedMember | undefined {
    const live = this.#copies.live(id);
    const state = (live[0] ?? this.#copies.ranked(this.#copies.of(id))[0])?.state;
    const request = state?.sourceRequest;
    if (request === undefined || request.networks.length === 0) return undefined;
    const running = live.filter((copy) => isRunning(copy.state));
    const own = running.filter(({ nodeId }) => nodeId === this.#selfId);
    const ordered = [...own, ...running.filter((copy) => !own.includes(copy))];
    const healthy = ordered.filter((copy) => isServing(copy.state));
    const { replica, networks } = request;
    return {
      id,
      names: namesOf(request),
      owner: replica === undefined ? id : `${replica.application}/${replica.service}`,
      application: replica?.application ?? "",
      service: replica?.service ?? "",
      revision: replica?.revision ?? "",
      isServing: true,
      isRunning: running.length > 0,
      isHealthy: healthy.length > 0,
      canSleep: request.sleepAfterMs > 0,
      networks,
      createdAtMs: Number(state.createdAtMs),
      nodeIds: [...new Set([...healthy, ...ordered].map(({ nodeId }) => nodeId))],
    };
  }
}

/**
 * Returns the host names of a workload: its name and its aliases. For a replica, the names of its service replace the workload's
 * name.
 */
function namesOf({ name, aliases, replica }: VmSpawnRequest): string[] {
  const own = replica === undefined ? [name] : [replica.service, `${replica.service}.${replica.application}`];
  return [...new Set([...own, ...aliases].map((each) => each.toLowerCase()))].filter((each) => each !== "");
}

function areSame(a: PlannedMember, b: PlannedMember): boolean {
  return a.names.join() === b.names.join() && a.owner === b.owner && a.createdAtMs === b.createdAtMs &&
    a.canSleep === b.canSleep && a.isRunning === b.isRunning && a.isHealthy === b.isHealthy &&
    a.networks.join() === b.networks.join() &&
    a.nodeIds.join() === b.nodeIds.join();
}
