import type { NodeStateResponse, WorkloadState } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { compareTexts } from "../../../runtime/lib/text.ts";
import type { CoreContext } from "./context.ts";
import type { ClusterMember, StateVersion } from "./contract.ts";
import { type Impairment, impairmentOf } from "./liveness/impairment.ts";
import { isRunning, isServing } from "./instances.ts";
import { headerDigest, stateRoot } from "./broadcast/state_digest.ts";
import type { Life, NodeView } from "./state_table.ts";
import type { Condition } from "./liveness/conditions.ts";

/** A node of the cluster as this node sees it. */
export interface NodeSummary {
  id: string;
  name: string;
  isSelf: boolean;
  kind: NodeView["kind"];
  life: Life;
  /** The node's entry in the member list; absent for this node until the first list arrives. */
  member: ClusterMember | undefined;
  /** The node's state without workloads; absent if unknown. */
  header: NodeStateResponse | undefined;
  /**
   * Number of workloads on the node. On other nodes, a workload that was stopped for good counts only until
   * it has finished stopping.
   */
  readonly workloads: number;
  /** Whether the signature of the node's state was verified; always true for this node. */
  isVerified: boolean;
  /** Whether the node's latest heartbeat reported a link that drops large packets. Read by `conditionsOf`. */
  hasBadLink?: boolean;
}

/** An instance of a workload, with the name and reachability of its node. */
export interface ListedInstance {
  nodeId: string;
  nodeName: string;
  isSelf: boolean;
  /** False if the node failed, left or is stale. */
  isLive: boolean;
  workload: WorkloadState;
  /**
   * Why the workload should not be shown as running although its node says so. Set only if the node is live.
   */
  impairment?: Impairment;
  /**
   * A lower-ranked instance that serves while this instance does not, such as the old instance during a move.
   * Set only on a workload's highest-ranked instance. See `reportedInstance`.
   */
  predecessor?: ListedInstance;
}

/** What the local node knows about whether a node is up. */
export interface Presence {
  /** The node's reachability. Undefined if the node is not in the member list. */
  life: Life | undefined;
  /**
   * Identifies the current run of the node's agent. Undefined if the local agent has never received the
   * node's state.
   */
  incarnation: bigint | undefined;
  /**
   * When the local agent last heard from the node, in milliseconds since the Unix epoch. Set only for an
   * unreachable node whose state is known.
   */
  lastAliveMs: number | undefined;
  /**
   * Whether the local copy of the node's state may be outdated, for example after the node has reconnected.
   * True until the node confirms or replaces that state.
   */
  isUnconfirmed: boolean;
}

/** Result of a search by id, name or id prefix. */
export type Found =
  /** The workload's id and all of its instances, highest-ranked first. */
  | { kind: "found"; id: string; instances: readonly ListedInstance[] }
  | { kind: "ambiguous"; ids: readonly string[] }
  | { kind: "none" };

/** Maximum number of workload ids that a lookup returns when it matches more than one workload. */
const MAX_AMBIGUOUS = 16;

/** Queries about the whole cluster, answered from this node's view. */
export class Reads {
  readonly #context: CoreContext;
  readonly #self: { id: string; name: string };

  constructor(context: CoreContext, self: { id: string; name: string }) {
    this.#context = context;
    this.#self = { id: self.id, name: self.name };
  }

  /** Returns the workloads in another node's last known state, even those with a tombstone; undefined without a state. */
  reportedWorkloads(nodeId: string): WorkloadState[] | undefined {
    return this.#context.table.get(nodeId)?.state?.workloads.values().map(({ state }) => state).toArray();
  }

  /**
   * Returns the replicas of an application that have a tombstone, but are still in the last known state of
   * another node, or in the stored requests of a node whose state is unknown. Leaves out an instance that a
   * failover had replaced before the workload was stopped.
   */
  removedReplicas(application: string): ListedInstance[] {
    const { table, absent, requests, tombstones } = this.#context;
    const isRemoved = ({ id, generation, sourceRequest }: WorkloadState) => {
      const tombstone = sourceRequest?.replica?.application === application && tombstones.get(id)?.tombstone;
      return tombstone ? tombstone.generation <= generation : false;
    };
    return [...new Set([...table.nodes.keys(), ...requests.nodeIds()])].flatMap((nodeId) => {
      const known: ReadonlyMap<string, { state: WorkloadState }> | undefined =
        table.get(nodeId)?.state?.workloads ?? absent.get(nodeId)?.instances;
      return Array.from(known?.values() ?? [], ({ state }) => state).filter(isRemoved)
        .map((state) => this.#listed(nodeId, state));
    });
  }

  /** Returns all nodes, with the local node first. */
  nodes(selfMember: ClusterMember | undefined): NodeSummary[] {
    const { instances, table, own } = this.#context;
    const self: NodeSummary = {
      ...this.#self,
      isSelf: true,
      kind: "hypercore",
      life: "live",
      member: selfMember,
      header: own.header,
      workloads: own.workloads.size,
      isVerified: true,
    };
    const others = Array.from(
      table.nodes.values(),
      ({ id, kind, life, member, state, hasBadLink }): NodeSummary => ({
        id,
        name: member.name,
        isSelf: false,
        kind,
        life,
        member,
        header: state?.header,
        hasBadLink,
        get workloads() {
          let count = 0;
          for (const workload of state?.workloads.keys() ?? []) {
            if (instances.of(workload).some(({ nodeId }) => nodeId === id)) count++;
          }
          return count;
        },
        isVerified: state?.isVerified ?? false,
      }),
    );
    return [self, ...others];
  }

  /**
   * Returns the name of a node, even if it is known only from stored records. Returns undefined if the node
   * is unknown.
   */
  nodeName(nodeId: string): string | undefined {
    const { absent, table } = this.#context;
    return nodeId === this.#self.id
      ? this.#self.name
      : table.get(nodeId)?.member.name ?? absent.get(nodeId)?.name;
  }

  presence(nodeId: string): Presence {
    const { table, own, clock } = this.#context;
    if (nodeId === this.#self.id) {
      return { life: "live", incarnation: own.at.incarnation, lastAliveMs: undefined, isUnconfirmed: false };
    }
    const { life, state, lastAliveMs, kind, isCurrent } = table.get(nodeId) ?? {};
    const isKnown = life !== "live" && state !== undefined && lastAliveMs !== undefined;
    return {
      life,
      incarnation: state?.incarnation,
      lastAliveMs: isKnown ? clock.toWallMs(lastAliveMs) : undefined,
      isUnconfirmed: kind === "hypercore" && !isCurrent,
    };
  }

  /** Returns the health conditions (faults) that a node last reported. Also works for the local node. */
  conditions(nodeId: string): readonly Condition[] {
    return this.#context.conditions(nodeId);
  }

  /** Returns the ids of the workloads in a node's state. */
  workloadIds(nodeId: string): string[] {
    const { table, own } = this.#context;
    return [...(nodeId === this.#self.id ? own : table.get(nodeId)?.state)?.workloads.keys() ?? []];
  }

  /** Returns the latest known version of a node's state, and the root hash of this state. */
  root(nodeId: string): (StateVersion & { root: Uint8Array }) | undefined {
    const { table, own } = this.#context;
    if (nodeId === this.#self.id) return { ...own.at, root: own.root };
    const state = table.get(nodeId)?.state;
    if (state === undefined) return undefined;
    const { incarnation, version, header, workloads } = state;
    return { incarnation, version, root: stateRoot(headerDigest(header), workloads) };
  }

  /**
   * Returns one instance of each workload, oldest workload first. If a workload has several instances,
   * returns the one that {@linkcode instances} ranks first.
   */
  list(): ListedInstance[] {
    const listed: ListedInstance[] = [];
    for (const id of this.#context.instances.ids()) listed.push(...this.instances(id).slice(0, 1));
    return listed.sort((a, b) => compareAge(a.workload, b.workload));
  }

  /**
   * Returns all instances of a workload, best first. The criteria are, in this order: on a live node, not
   * being stopped, not left over from a failed move, and highest rank.
   */
  instances(id: string): ListedInstance[] {
    const { instances } = this.#context;
    const listed = instances.ranked(instances.of(id)).map((instance) =>
      this.#listed(instance.nodeId, instance.state)
    );
    if (listed.length < 2) return listed;
    // Sort the leftovers of a failed move last. The move's target node keeps listing the workload as starting
    // until it learns that the source node has restarted it. Without this rule, that stale entry could be
    // ranked above the running instance.
    const isAbandoned = ({ workload: { status, generation } }: ListedInstance) =>
      status === "starting" &&
      listed.some(({ isLive, workload }) =>
        isLive && isRunning(workload) && workload.generation >= generation
      );
    const [best, ...others] = listed.toSorted((a, b) =>
      Number(b.isLive) - Number(a.isLive) ||
      Number(a.workload.status === "stopping") - Number(b.workload.status === "stopping") ||
      Number(isAbandoned(a)) - Number(isAbandoned(b))
    );
    const predecessor = isServing(best.workload)
      ? undefined
      : others.find(({ isLive, impairment, workload }) => isLive && !impairment && isServing(workload));
    return [predecessor ? { ...best, predecessor } : best, ...others];
  }

  /** Finds a workload by id, name or unique id prefix, in this order. */
  find(text: string): Found {
    const { instances } = this.#context;
    const exact = this.instances(text);
    if (exact.length > 0) return { kind: "found", id: text, instances: exact };
    if (text === "") return { kind: "none" };
    const named: string[] = [];
    const prefixed: string[] = [];
    for (const id of instances.ids()) {
      if (instances.of(id).some(({ state }) => state.sourceRequest?.name === text)) named.push(id);
      else if (id.startsWith(text)) prefixed.push(id);
    }
    const ids = named.length > 0 ? this.#preferLive(named) : prefixed;
    if (ids.length === 0) return { kind: "none" };
    if (ids.length === 1) return { kind: "found", id: ids[0], instances: this.instances(ids[0]) };
    return { kind: "ambiguous", ids: ids.sort().slice(0, MAX_AMBIGUOUS) };
  }

  /**
   * Returns the highest-ranked instance of the workload with this name, even if its node is unreachable. If several workloads have the
   * name, returns the oldest.
   */
  named(name: string): ListedInstance | undefined {
    const { instances } = this.#context;
    let oldest: ListedInstance | undefined;
    for (const id of instances.ids()) {
      if (!instances.of(id).some(({ state }) => state.sourceRequest?.name === name)) continue;
      const instance: ListedInstance | undefined = this.instances(id)[0];
      if (instance?.workload.sourceRequest?.name !== name) continue;
      if (oldest === undefined || compareAge(instance.workload, oldest.workload) < 0) oldest = instance;
    }
    return oldest;
  }

  /** Narrows an ambiguous name down to the workloads with a live instance. If there are none, returns all given workloads. */
  #preferLive(ids: string[]): string[] {
    const live = ids.filter((id) => this.#context.instances.live(id).length > 0);
    return live.length > 0 ? live : ids;
  }

  /**
   * Returns whether the local copy of a node's state predates the node's last outage, or whether a link that
   * drops large packets is keeping a newer state from arriving.
   */
  #isOutdated({ id, kind, isCurrent, state, formerHash }: NodeView): boolean {
    if (kind !== "hypercore" || isCurrent) return false;
    return state?.hash === formerHash ||
      [id, this.#self.id].some((each) => this.conditions(each).includes("network"));
  }

  #listed(nodeId: string, workload: WorkloadState): ListedInstance {
    const { table } = this.#context;
    const isSelf = nodeId === this.#self.id;
    const view = table.get(nodeId);
    const nodeName = this.nodeName(nodeId) ?? nodeId;
    const listed = { nodeId, nodeName, isSelf, isLive: isSelf || view?.life === "live", workload };
    const impairment = listed.isLive && impairmentOf(workload, {
      name: nodeName,
      conditions: this.conditions(nodeId),
      isOutdated: view !== undefined && this.#isOutdated(view),
    });
    return impairment ? { ...listed, impairment } : listed;
  }
}

function compareAge(a: WorkloadState, b: WorkloadState): number {
  if (a.createdAtMs !== b.createdAtMs) return a.createdAtMs < b.createdAtMs ? -1 : 1;
  return compareTexts(a.id, b.id);
}
