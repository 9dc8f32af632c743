import type { WorkloadState } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import {
  type Absence,
  AGENT_GRACE_MS,
  type FailoverFacts,
  failoverOf,
  judgeWrites,
} from "../../../spec/failover.ts";
import type { CoreContext } from "../context.ts";
import type { PrimaryReport } from "../contract.ts";
import type { Instance } from "../instances.ts";
import { CRASH_LOOP_STARTS, MIRROR_POLL_MS, STEADY_AGENT_MS } from "../limits.ts";

/**
 * State of a workload with mirrored volumes whose node's agent went down, for deciding whether it should fail
 * over. Kept until the agent has been up again for long enough. Times are monotonic, in milliseconds.
 */
interface Case {
  nodeId: string;
  /**
   * A workload may keep running without its agent for a grace period ({@linkcode AGENT_GRACE_MS}) before it
   * fails over. This is the time at which that period began.
   */
  countedMs: number;
  /**
   * Whether the agent on the workload's node is reachable. `changedMs` is the time at which its reachability
   * last changed or it last started.
   */
  isLive: boolean;
  changedMs: number;
  /** How many times the agent on the workload's node has started since this entry was created. */
  starts: number;
  /**
   * What the volumes' mirrors have reported about the workload's writes since its agent went down. Set only
   * on the nodes that would reschedule the workload.
   */
  evidence?: Pick<Absence, "writes" | "isCutOff">;
  /**
   * Time of the workload's latest write to its volumes' mirrors, since its node's agent was found to be down.
   */
  writtenMs?: number;
  isReported?: boolean;
}

/**
 * Tracks mirrored workloads whose agent is down. Such workloads keep running without the agent, so this class
 * gathers the facts that `decideFailover` needs to time their failover. See docs/explanations/failover.md.
 */
export class UnattendedWorkloads {
  readonly #context: CoreContext;
  readonly #cases = new Map<string, Case>();
  /**
   * For each mirrored workload on another node, the last known node and the incarnation of that node's agent.
   */
  readonly #agents = new Map<string, { nodeId: string; incarnation: bigint | undefined }>();
  /** For each replica, its last known node and address, and the time since which it has had them. */
  readonly #places = new Map<string, { nodeId: string; address: string; sinceMs: number }>();
  /**
   * Ids of the unreachable nodes whose mirrors are currently being asked whether writes still arrive (the
   * effect `ask-mirrors`).
   */
  readonly #asked = new Set<string>();
  #pollMs = 0;

  /** `hasProxy` returns whether the proxy of an unreachable node is still serving. */
  constructor(context: CoreContext, private readonly hasProxy: (nodeId: string) => boolean) {
    this.#context = context;
  }

  /**
   * Updates whether a workload with mirrored volumes is on a node whose agent is down. `instance` is the
   * workload's highest-ranked instance, if there is one.
   */
  check(id: string, instance: Instance | undefined): void {
    const { nowMs, selfId, table, instances } = this.#context;
    this.#notePlace(id, instance);
    const before = this.#agents.get(id);
    if (before !== undefined && before.nodeId !== instance?.nodeId) {
      this.#agents.delete(id);
      this.#cases.delete(id);
    }
    if (!instance?.state.mirrored || instance.nodeId === selfId) return;
    const { nodeId } = instance;
    const incarnation = table.get(nodeId)?.state?.incarnation;
    const isLive = instances.isLive(nodeId);
    const hasStarted = isLive && before?.nodeId === nodeId && before.incarnation !== incarnation;
    this.#agents.set(id, { nodeId, incarnation });
    const known = this.#cases.get(id);
    if (!hasStarted && isLive === (known?.isLive ?? true)) return;
    const { countedMs = nowMs, starts = 0 } = known ?? {};
    this.#cases.set(id, { nodeId, countedMs, isLive, changedMs: nowMs, starts: starts + Number(hasStarted) });
  }

  /**
   * Returns whether a workload on an unreachable node has waited long enough to fail over. The first call
   * also starts polling the mirrors of the workload's volumes for signs that it is still running.
   */
  isDue(instance: Instance): boolean {
    const { nodeId, state } = instance;
    if (!state.mirrored) return true;
    this.check(state.id, instance);
    const each = this.#cases.get(state.id)!;
    each.evidence ??= { writes: "arriving" };
    const absence = {
      agent: this.#predictedOutcomeOf(nodeId),
      isProxyGone: !this.hasProxy(nodeId),
      ...each.evidence,
    };
    const sinceMs = this.#context.table.get(nodeId)?.lastAliveMs ?? each.changedMs;
    const waitMs = this.#waitMs(state, { ...absence, sinceMs });
    return this.#context.nowMs >= each.countedMs + waitMs;
  }

  /**
   * Handles the report of the mirrors on whether the unreachable node `nodeId` is still writing to them. This
   * is the result of the effect `ask-mirrors`.
   */
  answered(nodeId: string, { workloads, isCutOff }: PrimaryReport): void {
    const { nowMs, instances } = this.#context;
    this.#asked.delete(nodeId);
    for (const { id, idleMs, hasMajority } of workloads) {
      const each = this.#cases.get(id);
      const instance = instances.instanceOf(id, nodeId);
      if (each?.nodeId !== nodeId || each.evidence === undefined || instance === undefined) continue;
      if (!hasMajority) each.countedMs = nowMs;
      if (idleMs === "unanswered") continue;
      const awayMs = nowMs - each.changedMs;
      each.evidence = {
        writes: judgeWrites({ idleMs, awayMs, agent: this.#predictedOutcomeOf(nodeId) }),
        isCutOff,
      };
      if (idleMs !== "unknown" && idleMs < awayMs) each.writtenMs = nowMs - idleMs;
      if (each.isReported || idleMs === "unknown" || idleMs >= awayMs || this.isDue(instance)) continue;
      const text =
        `Workload "${id}" stays on its node, which is still writing to the mirror. It fails over ` +
        `once that node's agent has been down for ${
          AGENT_GRACE_MS / 1000
        } s, if a majority of the nodes is up`;
      each.isReported = true;
      this.#context.note(nodeId, text);
    }
  }

  /**
   * Returns when a workload last wrote to its mirrors while its node's agent was down. Returns undefined if
   * no such write is known.
   */
  writtenMs(id: string): number | undefined {
    return this.#cases.get(id)?.writtenMs;
  }

  /**
   * Emits the actions that are due. It asks mirrors whether unreachable nodes still write to them, and
   * evacuates workloads from nodes whose agent is crash-looping.
   */
  tick(): void {
    const { nowMs, instances, rank } = this.#context;
    if (nowMs < this.nextMs()) return;
    this.#pollMs = nowMs + MIRROR_POLL_MS;
    const wanted: Instance[] = [];
    for (const [id, each] of this.#cases) {
      const instance = instances.instanceOf(id, each.nodeId);
      if (!rank.hasMajority) each.countedMs = nowMs;
      if (instance === undefined) this.#cases.delete(id);
      else if (each.isLive) this.#watchReturn(instance, each);
      else if (each.evidence !== undefined && !this.#asked.has(each.nodeId)) wanted.push(instance);
    }
    for (const [nodeId, group] of Map.groupBy(wanted, (instance) => instance.nodeId)) {
      this.#asked.add(nodeId);
      this.#context.emit({ kind: "ask-mirrors", nodeId, workloads: group.map(({ state }) => state) });
    }
  }

  nextMs(): number {
    return this.#cases.size === 0 ? Infinity : this.#pollMs;
  }

  /**
   * Monitors a mirrored workload after its node's agent has become reachable again. If the agent is
   * crash-looping, fails the workload over. No ordinary failover would happen, because an agent that restarts
   * faster than gossip detects failures always looks reachable.
   *
   * Stops monitoring once the agent has stayed up, or if the workload does not need the agent or never fails
   * over.
   */
  #watchReturn({ nodeId, state }: Instance, { countedMs, changedMs, starts }: Case): void {
    const { nowMs, instances } = this.#context;
    const isWell = instances.isCurrent(nodeId, changedMs) &&
      this.#waitMs(state, { agent: "failed", writes: "arriving", sinceMs: countedMs }) > 0;
    if (isWell || nowMs - changedMs >= STEADY_AGENT_MS) return void this.#cases.delete(state.id);
    if (starts < CRASH_LOOP_STARTS || changedMs - countedMs < AGENT_GRACE_MS) return;
    this.#cases.delete(state.id);
    this.#context.note(nodeId, `Workload "${state.id}" needs the agent of its node, which keeps restarting`);
    this.#context.emit({ kind: "relieve", nodeId, workload: state });
  }

  #predictedOutcomeOf(nodeId: string): Absence["agent"] {
    const { absent, table } = this.#context;
    const node = absent.get(nodeId);
    return node?.isAwaited || (node ?? table.get(nodeId))?.deadMs === undefined ? "stopped" : "failed";
  }

  /**
   * Returns how long to wait before a workload fails over, in milliseconds; Infinity if it does not fail
   * over. `sinceMs` is the last time at which the workload's agent was in contact with the cluster.
   */
  #waitMs(state: WorkloadState, { sinceMs, ...absence }: Absence & { sinceMs: number }): number {
    const group = this.#context.requests.sharersOf(state);
    const failover = failoverOf(state, { group, dependencies: this.#dependencies(state, sinceMs), absence });
    return failover.failsOver ? failover.afterMs : Infinity;
  }

  #dependencies({ sourceRequest }: WorkloadState, sinceMs: number): FailoverFacts["dependencies"] {
    const { requests, replicas, instances } = this.#context;
    const replica = sourceRequest?.replica;
    const services = replica === undefined
      ? []
      : requests.dependenciesOf(replica).map(({ service }) => service);
    if (services.length === 0) return undefined;
    const hasMoved = (id: string) =>
      (this.#places.get(id)?.sinceMs ?? -Infinity) > sinceMs &&
      instances.of(id).some(({ state }) => services.includes(state.sourceRequest?.replica?.service ?? ""));
    return replicas.of(replica!.application).some(hasMoved) ? "moved" : "unmoved";
  }

  #notePlace(id: string, instance: Instance | undefined): void {
    if (instance?.state.sourceRequest?.replica === undefined) return void this.#places.delete(id);
    const { nodeId, state: { address } } = instance;
    const before = this.#places.get(id);
    if (address === "" || (before?.nodeId === nodeId && before.address === address)) return;
    this.#places.set(id, { nodeId, address, sinceMs: this.#context.nowMs });
  }
}
