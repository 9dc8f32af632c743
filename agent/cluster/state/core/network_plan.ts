import { isDeepStrictEqual } from "node:util";
import type { VmSpawnRequest } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { type Instance, type InstanceIndex, isHealthy, isRunning } from "./instances.ts";
import type { Serving } from "./service_plan.ts";
import type { SwitchingView } from "./switching.ts";

/** A workload that belongs to at least one private network. It is plain JSON. */
export interface NetworkMember {
  id: string;
  networks: readonly string[];
  /** Host names that it shares with the other replicas of its service, in lower case. */
  names: readonly string[];
  /** Default host name of a replica, which its successors have too. It resolves like the id, and has the same form. */
  hostname?: string;
  /** Application of a replica; empty for other workloads, like `service` and `revision`. */
  application: string;
  service: string;
  /** Key of the revision that started it. */
  revision: string;
  /**
   * What it has in common with its successors: `APPLICATION/SERVICE`. For other workloads `NAME/NAME`, which stays if an update makes an
   * application of them, or the id if they have no name.
   */
  owner: string;
  /** Number of the replica within its service, from 1. */
  slot: number;
  /**
   * Whether the rollout has selected it for new connections, has not, or has removed its service. One that is `withheld` gets only those
   * of others that are moving in, because a proxy would bring clients whose writes an undone move loses.
   */
  role: "selected" | "standby" | "removed" | "withheld";
  /** Milliseconds since the epoch. */
  createdAtMs: number;
  /** Highest rank first. Stored as `copies` for the next agent, so the name must stay. */
  copies: readonly MemberInstance[];
  /** Set while no member with this owner serves, but one has and is expected back. One that has vanished meanwhile has no `copies`. */
  isSwitching?: boolean;
}

/** A node's instance of a {@linkcode NetworkMember}. */
export interface MemberInstance {
  nodeId: string;
  /** Address of the container as the node has published it, not validated; empty if there is none. */
  address: string;
  /** An instance is ready if it sleeps, or runs and passes its health check. */
  status: "ready" | "running" | "down" | "stopping";
  /** Whether the node's agent is reachable. Containers keep running without it. */
  isLive: boolean;
}

type PlannedMember = Omit<NetworkMember, "role">;

/**
 * Indexes the workloads of all nodes by private network. {@linkcode update} re-evaluates only the workloads marked with
 * {@linkcode touch}, and nothing else depends on networks without a member on this node.
 */
export class NetworkPlan {
  readonly #selfId: string;
  readonly #instances: InstanceIndex;
  readonly #serving: Serving;
  readonly #switching?: SwitchingView;
  readonly #members = new Map<string, PlannedMember>();
  readonly #byNetwork = new Map<string, Set<PlannedMember>>();
  /** Members with an instance on this node, by network. */
  readonly #local = new Map<string, Set<PlannedMember>>();
  /** What {@linkcode list} has last returned for a member. */
  readonly #listed = new WeakMap<PlannedMember, NetworkMember>();
  readonly #touched = new Set<string>();
  #isChanged = false;

  constructor(
    options: { selfId: string; instances: InstanceIndex; serving: Serving; switching?: SwitchingView },
  ) {
    this.#switching = options.switching;
    this.#selfId = options.selfId;
    this.#instances = options.instances;
    this.#serving = options.serving;
  }

  /** Marks a workload for re-evaluation after a change of its instances or their nodes. */
  touch(id: string): void {
    this.#touched.add(id);
  }

  /** Must be called when {@linkcode Serving} has selected other replicas of an application. */
  servingChanged(application: string): void {
    this.#isChanged ||= this.#neighbors().some((member) => member.application === application);
  }

  /** Re-evaluates all marked workloads. Reports whether the result of {@linkcode list} has changed. */
  update(): boolean {
    for (const id of this.#touched) {
      const before = this.#members.get(id), after = this.#plan(id);
      if (isDeepStrictEqual(before, after)) continue;
      if (before !== undefined) this.#remove(before);
      if (after !== undefined) this.#add(after);
    }
    this.#touched.clear();
    const isChanged = this.#isChanged;
    this.#isChanged = false;
    return isChanged;
  }

  /** Returns the members, on all nodes, of the networks that have a member on this node. They are unordered. An unchanged member is the same object. */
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
    if (this.#serving.hasEnded(member.application, member)) return "removed";
    if (this.#serving.isWithheld(member.application)) return "withheld";
    return this.#serving.has(member.application, member.id) ? "selected" : "standby";
  }

  #add(member: PlannedMember): void {
    this.#members.set(member.id, member);
    const isLocal = member.copies.some(({ nodeId }) => nodeId === this.#selfId);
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
    const instances = this.#instances.ranked(this.#instances.of(id));
    const state = (this.#instances.live(id)[0] ?? instances[0] ?? this.#switching?.lastServed(id))?.state;
    const request = state?.sourceRequest;
    if (request === undefined || request.networks.length === 0) return undefined;
    const { name, networks, replica } = request;
    const { application = "", service = "", revision = "", slot = 1 } = replica ?? {};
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
      ...this.#switching?.availabilityOf(id) === "switching" && { isSwitching: true },
      copies: instances.map(({ nodeId, state }) => (
        { nodeId, address: state.address, status: statusOf(state), isLive: this.#instances.isLive(nodeId) }
      )),
    };
  }
}

function statusOf(state: Instance["state"]): MemberInstance["status"] {
  if (isRunning(state)) return isHealthy(state) ? "ready" : "running";
  return state.status === "stopping" ? "stopping" : "down";
}

/** Returns a workload's name or the names of its service, then its aliases and a host name that was chosen for it. */
function namesOf(request: VmSpawnRequest): string[] {
  const { name, aliases, replica } = request,
    hostname = hasGeneratedHostname(request) ? "" : request.hostname;
  const own = replica === undefined ? [name] : [replica.service, `${replica.service}.${replica.application}`];
  const names = new Set([...own, ...aliases, hostname].map((each) => each.toLowerCase()));
  return [...names].filter((each) => each !== "" && each !== "localhost");
}

/** A replica that was a single workload has inherited the name of that, which is also the name of its service. */
function hasGeneratedHostname({ hostname, replica }: VmSpawnRequest): boolean {
  return replica?.hasDefaultHostname === true && hostname !== replica.service &&
    /^[0-9a-f]{12}$/.test(hostname);
}
