import { create, toBinary } from "@bufbuild/protobuf";
import { seededRandom } from "../../../gossip/random.ts";
import {
  CapacitySchema,
  type VmSpawnRequest,
  VmSpawnRequestSchema,
  type WorkloadState,
  WorkloadStateSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { ClusterCore } from "./cluster_core.ts";
import type { ClusterCoreOptions } from "./context.ts";
import type {
  ClusterEffect,
  ClusterMember,
  LocalState,
  MirrorReport,
  RequestPlan,
  StoredInstance,
  StoredNode,
  StoredRequests,
} from "./contract.ts";
import type { ServingRevision } from "./routing/service_plan.ts";
import { PROTOCOL_VERSION, TAG } from "./tags.ts";

/** Returns a running workload of generation 1 on host port 80. */
export function workload(id: string, init: Omit<Partial<WorkloadState>, "$typeName"> = {}): WorkloadState {
  return create(WorkloadStateSchema, {
    id,
    status: "running",
    generation: 1n,
    createdAtMs: 1n,
    sourceRequest: spawnRequest(),
    ...init,
  });
}

/** Returns a request for a small workload on host port 80. */
export function spawnRequest(init: Omit<Partial<VmSpawnRequest>, "$typeName"> = {}): VmSpawnRequest {
  const base = { imageRef: "example/web:1", ports: { 80: 8080 }, memory: 64, cores: 1 };
  return create(VmSpawnRequestSchema, { ...base, ...init });
}

/**
 * Returns a test fixture for an application's serving revision, in which the replica `id` receives requests.
 * `servingServices` are the services that have replicas in it.
 */
export function servingRevision(id: string, servingServices = ["web"]): ServingRevision {
  return { serving: "1-a", servingIds: [id], servingServices };
}

/** Returns the state of a node with these workloads. */
export function local(workloads: WorkloadState[], rest: Partial<LocalState> = {}): LocalState {
  const capacity = create(CapacitySchema, { milliCpus: 8_000, memoryBytes: 1n << 33n });
  return { workloads, capacity, cordoned: false, tags: {}, policy: undefined, beacon: undefined, ...rest };
}

/** Returns a Hypercore member that reschedules workloads. */
export function member(id: string, init: Partial<ClusterMember> = {}): ClusterMember {
  return {
    id,
    name: `name-${id}`,
    status: "alive",
    address: { host: "10.0.0.1", port: 7946 },
    tags: { [TAG.protocol]: PROTOCOL_VERSION, [TAG.id]: id, [TAG.respawn]: "1" },
    ...init,
  };
}

/** Creates a cluster core that knows no other members. Its clock starts at {@linkcode START_MS}. */
export function core(id: string, options: Partial<ClusterCoreOptions> = {}): ClusterCore {
  return new ClusterCore({
    node: { id, name: `name-${id}`, ip: "10.0.0.1" },
    agentVersion: "test",
    incarnation: 1_000n,
    random: seededRandom(1),
    nowMs: START_MS,
    respawn: true,
    respawnQuorum: "none",
    requests: new SharedRequests(),
    ...options,
  });
}

/** Initial time of test clocks, in milliseconds. */
export const START_MS = 1_000_000;

/** Stored spawn requests that all nodes of a test share, as if records were replicated instantly. */
export class SharedRequests implements StoredRequests {
  readonly nodes = new Map<string, StoredNode>();
  /** Templates of replicas, by workload id. */
  readonly templates = new Map<string, VmSpawnRequest>();
  readonly members = new Set<string>();

  nodeIds = () => this.nodes.keys();
  ofNode = (nodeId: string) => this.nodes.get(nodeId);
  dependenciesOf: StoredRequests["dependenciesOf"] = () => [];
  sharersOf = (): VmSpawnRequest[] => [];
  templateOf = (_application: string, id: string) => this.templates.get(id);
  memberIds = () => this.members;
  activeMemberIds = () => this.members;

  /**
   * Stores the spawn requests of a node's workloads in memory, as the effect `store-requests` does in the
   * cluster's records. `requestOf` returns the complete request of a workload.
   */
  store(
    nodeId: string,
    { wanted, kept }: RequestPlan,
    requestOf: (id: string) => VmSpawnRequest | undefined,
  ): void {
    const before = this.nodes.get(nodeId)?.instances ?? new Map<string, StoredInstance>();
    const instances = new Map([...before].filter(([id]) => kept.includes(id)));
    for (const state of wanted) {
      const request = requestOf(state.id) ?? state.sourceRequest!;
      const known = before.get(state.id);
      instances.set(state.id, { state: known?.state ?? { ...state, backupAtMs: 0n }, request });
    }
    this.#set(nodeId, { name: `name-${nodeId}`, hasLeft: false, instances });
  }

  /** Deletes the stored spawn requests of these workloads of a node, as the effect `remove-requests` asks. */
  remove({ nodeId, ids }: { nodeId: string; ids: readonly string[] }): void {
    const node = this.nodes.get(nodeId)!;
    this.#set(nodeId, {
      ...node,
      instances: new Map([...node.instances].filter(([id]) => !ids.includes(id))),
    });
  }

  #set(nodeId: string, node: StoredNode): void {
    if (node.instances.size === 0) this.nodes.delete(nodeId);
    else this.nodes.set(nodeId, node);
  }
}

/** Connects cluster cores by an ideal network: events arrive immediately, and fetches are answered within the same millisecond. */
export class Bench {
  nowMs = START_MS;
  readonly cores = new Map<string, ClusterCore>();
  readonly members = new Map<string, ClusterMember>();
  readonly requests = new SharedRequests();
  /**
   * Complete spawn requests by workload id. A workload without an entry uses the request in its published
   * state.
   */
  readonly wholeRequests = new Map<string, VmSpawnRequest>();
  /** All effects emitted so far, except events, direct messages and changes of `requests`, with the id of the node that emitted each. */
  readonly log: { nodeId: string; effect: ClusterEffect }[] = [];
  /** Ids of disconnected nodes. */
  readonly cut = new Set<string>();
  /**
   * Whether a fetch from a disconnected node fails immediately. If false, the fetch gets no response, as if the node had lost
   * power.
   */
  refuses = true;
  /** The report that the fake mirrors return for every workload. */
  mirrors: Omit<MirrorReport, "id"> = { idleMs: Infinity, hasMajority: true };
  /** Ids of the nodes whose proxies accept connections from other nodes. */
  readonly proxies = new Set<string>();
  /** Total size of all events, in bytes. */
  eventBytes = 0;
  readonly #queue: (() => void)[] = [];

  add(id: string, options: Partial<ClusterCoreOptions> = {}): ClusterCore {
    this.requests.members.add(id);
    const added = core(id, {
      nowMs: this.nowMs,
      requests: this.requests,
      random: seededRandom(this.cores.size + 1),
      ...options,
    });
    this.cores.set(id, added);
    const tags = { ...member(id).tags, [TAG.respawn]: options.respawn === false ? "" : "1" };
    this.members.set(id, member(id, { tags }));
    this.shareMembers();
    return added;
  }

  /** Sends the member list to all connected nodes. */
  shareMembers(): void {
    for (const [id, each] of this.cores) {
      if (!this.cut.has(id)) this.feed(id, each.members(this.nowMs, [...this.members.values()]));
    }
  }

  setStatus(id: string, status: ClusterMember["status"]): void {
    this.members.set(id, { ...this.members.get(id)!, status });
    this.shareMembers();
  }

  /** Performs the effects of a node's cluster core. */
  feed(nodeId: string, effects: readonly ClusterEffect[]): void {
    for (const effect of effects) this.#queue.push(() => this.#perform(nodeId, effect));
    this.#drain();
  }

  /** Advances the clock by `ms`, and runs the timers of connected nodes as they become due. */
  advance(ms: number): void {
    const endMs = this.nowMs + ms;
    for (;;) {
      let next = Infinity;
      for (const [id, each] of this.cores) if (!this.cut.has(id)) next = Math.min(next, each.nextWakeMs());
      if (next > endMs) break;
      this.nowMs = Math.max(this.nowMs, next);
      for (const [id, each] of this.cores) {
        if (!this.cut.has(id) && each.nextWakeMs() <= this.nowMs) this.feed(id, each.tick(this.nowMs));
      }
    }
    this.nowMs = endMs;
    for (const [id, each] of this.cores) if (!this.cut.has(id)) this.feed(id, each.tick(endMs));
  }

  /** Returns all effects of one kind that a node has emitted. */
  seen<K extends ClusterEffect["kind"]>(nodeId: string, kind: K): (ClusterEffect & { kind: K })[] {
    return this.log.filter((entry) => entry.nodeId === nodeId && entry.effect.kind === kind)
      .map(({ effect }) => effect as ClusterEffect & { kind: K });
  }

  #isDraining = false;
  #drain(): void {
    if (this.#isDraining) return;
    this.#isDraining = true;
    while (this.#queue.length > 0) this.#queue.shift()!();
    this.#isDraining = false;
  }

  #perform(nodeId: string, effect: ClusterEffect): void {
    if (this.cut.has(nodeId)) return;
    const self = this.cores.get(nodeId)!;
    switch (effect.kind) {
      case "event":
        this.eventBytes += effect.payload.length;
        for (const [id, each] of this.cores) {
          if (!this.cut.has(id)) this.feed(id, each.userEvent(this.nowMs, effect.name, effect.payload));
        }
        return;
      case "direct":
        for (const id of effect.nodeIds) {
          const to = this.cut.has(id) ? undefined : this.cores.get(id);
          if (to !== undefined) this.feed(id, to.direct(this.nowMs, effect.payload));
        }
        return;
      case "fetch": {
        if (!this.refuses && this.cut.has(effect.nodeId)) return;
        const owner = this.cut.has(effect.nodeId) ? undefined : this.cores.get(effect.nodeId);
        const answer = owner?.ownUpdate(effect.since) ?? new Error("unreachable");
        this.log.push({ nodeId, effect });
        return this.feed(nodeId, self.fetched(this.nowMs, effect.nodeId, answer));
      }
      case "ask-witness": {
        this.log.push({ nodeId, effect });
        if (this.cut.has(effect.nodeId)) return;
        const answer = this.cores.get(effect.nodeId)!.unreachable(effect.about);
        return this.feed(nodeId, self.witnessed(this.nowMs, effect, answer));
      }
      case "probe-proxy":
        this.log.push({ nodeId, effect });
        return this.feed(nodeId, self.proxyProbed(this.nowMs, effect, this.proxies.has(effect.nodeId)));
      case "ask-mirrors": {
        const workloads = effect.workloads.map(({ id }) => ({ id, ...this.mirrors }));
        return this.feed(nodeId, self.mirrorsAnswered(this.nowMs, effect.nodeId, { workloads }));
      }
      case "fetch-all": {
        this.log.push({ nodeId, effect });
        const other = this.cut.has(effect.nodeId) ? undefined : this.cores.get(effect.nodeId);
        for (const update of other?.updates() ?? []) {
          this.feed(nodeId, self.learned(this.nowMs, update, effect.nodeId));
        }
        const error = other === undefined ? new Error("unreachable") : undefined;
        return this.feed(nodeId, self.learnedAll(this.nowMs, effect.nodeId, error));
      }
      case "store-requests":
        return this.requests.store(nodeId, effect, (id) => this.wholeRequests.get(id));
      case "remove-requests":
        return this.requests.remove(effect);
      default:
        this.log.push({ nodeId, effect });
    }
  }
}

/** Returns the encoded size of a workload's state, in bytes. */
export function sizeOf(state: WorkloadState): number {
  return toBinary(WorkloadStateSchema, state).length;
}
