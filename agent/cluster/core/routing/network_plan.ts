import { isDeepStrictEqual } from "node:util";
import type { VmSpawnRequest } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { MemberInstance, NetworkMember } from "../../../proxy/names/member.ts";
import { type Instance, type InstanceIndex, isHealthy, isRunning } from "../instances.ts";
import type { Serving } from "./service_plan.ts";
import type { UnavailabilityView } from "./temporary_unavailability.ts";

export type { MemberInstance, NetworkMember };

type PlannedMember = Omit<NetworkMember, "role">;

export interface NetworkPlanOptions {
  selfId: string;
  instances: InstanceIndex;
  serving: Serving;
  unavailability?: UnavailabilityView;
}

/**
 * Indexes the workloads of all nodes by private network. {@linkcode update} re-evaluates only the workloads
 * marked with {@linkcode touch}. Networks without a member on this node are only indexed, and cause no
 * further work.
 */
export class NetworkPlan {
  readonly #options: NetworkPlanOptions;
  readonly #members = new Map<string, PlannedMember>();
  readonly #byNetwork = new Map<string, Set<PlannedMember>>();
  /** For each private network, its workloads that have an instance on this node. */
  readonly #local = new Map<string, Set<PlannedMember>>();
  /**
   * The object that {@linkcode list} last returned for each member, so that an unchanged member keeps its
   * identity.
   */
  readonly #listed = new WeakMap<PlannedMember, NetworkMember>();
  readonly #touched = new Set<string>();
  #isChanged = false;

  constructor(options: NetworkPlanOptions) {
    this.#options = options;
  }

  /**
   * Marks a workload to be re-evaluated by the next {@linkcode update}. Call this when the workload's
   * instances or their nodes have changed.
   */
  touch(id: string): void {
    this.#touched.add(id);
  }

  /**
   * Must be called when the set of an application's replicas that receive requests has changed; see
   * {@linkcode Serving}.
   */
  servingChanged(application: string): void {
    this.#isChanged ||= this.#neighbors().some((member) => member.application === application);
  }

  /**
   * Re-evaluates the workloads that were marked as changed. Reports whether the result of {@linkcode list}
   * has changed.
   */
  update(): boolean {
    for (const id of this.#touched) {
      const before = this.#members.get(id);
      const after = this.#plan(id);
      if (isDeepStrictEqual(before, after)) continue;
      if (before !== undefined) this.#remove(before);
      if (after !== undefined) this.#add(after);
    }
    this.#touched.clear();
    const isChanged = this.#isChanged;
    this.#isChanged = false;
    return isChanged;
  }

  /**
   * Returns the members, on all nodes, of each network that has a member on this node. The result is
   * unordered. An unchanged member is the same object as in the previous result.
   */
  list(): NetworkMember[] {
    return Array.from(new Set(this.#neighbors()), (member) => {
      const role = this.#roleOf(member);
      if (this.#listed.get(member)?.role !== role) this.#listed.set(member, { ...member, role });
      return this.#listed.get(member)!;
    });
  }

  #neighbors(): IteratorObject<PlannedMember> {
    return this.#local.keys().flatMap((network) => this.#byNetwork.get(network)!);
  }

  #roleOf(member: PlannedMember): NetworkMember["role"] {
    if (this.#options.serving.hasEnded(member.application, member)) return "removed";
    if (this.#options.serving.isWithheld(member.application)) return "withheld";
    return this.#options.serving.has(member.application, member.id) ? "selected" : "standby";
  }

  #add(member: PlannedMember): void {
    this.#members.set(member.id, member);
    const isLocal = member.copies.some(({ nodeId }) => nodeId === this.#options.selfId);
    for (const network of member.networks) {
      for (const index of isLocal ? [this.#byNetwork, this.#local] : [this.#byNetwork]) {
        index.set(network, (index.get(network) ?? new Set<PlannedMember>()).add(member));
      }
      this.#isChanged ||= this.#local.has(network);
    }
  }

  #remove(member: PlannedMember): void {
    this.#members.delete(member.id);
    for (const network of member.networks) {
      this.#isChanged ||= this.#local.has(network);
      for (const index of [this.#byNetwork, this.#local]) {
        const members = index.get(network);
        if (members?.delete(member) && members.size === 0) index.delete(network);
      }
    }
  }

  #plan(id: string): PlannedMember | undefined {
    const instances = this.#options.instances.ranked(this.#options.instances.of(id));
    const state =
      (this.#options.instances.live(id)[0] ?? instances[0] ?? this.#options.unavailability?.lastServed(id))
        ?.state;
    const request = state?.sourceRequest;
    if (request === undefined || request.networks.length === 0) return undefined;
    const { name, networks, replica } = request;
    const { application = "", service = "", revision = "", slot = 1 } = replica ?? {};
    const admitted = this.#options.serving.isIsolated(application, id) ? [] : instances;
    return {
      id,
      networks,
      names: namesOf(request),
      ...hasGeneratedHostname(request) && { hostname: request.hostname },
      application,
      service,
      revision,
      owner: replica !== undefined ? `${application}/${service}` : name === "" ? id : `${name}/${name}`,
      slot,
      createdAtMs: Number(state.createdAtMs),
      ...(this.#options.unavailability?.availabilityOf(id) ?? "down") !== "down" && { isAwaited: true },
      copies: admitted.map(({ nodeId, state }) => (
        {
          nodeId,
          address: state.address,
          status: statusOf(state),
          isLive: this.#options.instances.isLive(nodeId),
        }
      )),
    };
  }
}

function statusOf(state: Instance["state"]): MemberInstance["status"] {
  if (isRunning(state)) return isHealthy(state) ? "ready" : "running";
  return state.status === "stopping" ? "stopping" : "down";
}

/**
 * Returns the DNS names of a workload in its private networks: the workload's name (or, for a replica, the
 * names of its service), then its aliases, then its host name unless that was generated.
 */
function namesOf(request: VmSpawnRequest): string[] {
  const { name, aliases, replica } = request;
  const hostname = hasGeneratedHostname(request) ? "" : request.hostname;
  const own = replica === undefined ? [name] : [replica.service, `${replica.service}.${replica.application}`];
  const names = new Set([...own, ...aliases, hostname].map((each) => each.toLowerCase()));
  return [...names].filter((each) => each !== "" && each !== "localhost");
}

/**
 * Returns whether a replica has a generated host name. A replica that used to be a standalone workload
 * inherits that workload's name as both its host name and its service name, which does not count as
 * generated.
 */
function hasGeneratedHostname({ hostname, replica }: VmSpawnRequest): boolean {
  return replica?.hasDefaultHostname === true && hostname !== replica.service &&
    /^[0-9a-f]{12}$/.test(hostname);
}
