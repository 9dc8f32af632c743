import { create } from "@bufbuild/protobuf";
import { isOneOf } from "../../runtime/lib/one_of.ts";
import {
  type VmSpawnRequest,
  VmSpawnRequestSchema,
  type WorkloadState,
} from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { MAX_HEARTBEAT_GAP_MS } from "../../runtime/mirror/contract.ts";
import { namedNode, pinnedDirectories } from "./directories.ts";
import { requestedVolumes } from "./mounts.ts";
import { usesHttp } from "./routing.ts";
import { exclusiveShares } from "./shares.ts";

/**
 * How long a workload with mirrored volumes may keep running while its node's agent is down and a majority of
 * the nodes is up, in milliseconds.
 */
export const AGENT_GRACE_MS = 120_000;
/**
 * How long a single worker runs after its node has last reached a majority, and how long after that moment
 * another node may start it, in milliseconds. The difference is the time for its process to end.
 */
export const [WORKER_LEASE_MS, WORKER_FAILOVER_MS] = [25_000, 30_000];

/**
 * Whether another node automatically starts a workload after the workload's node fails. Includes the delay if
 * so, and the reason if not.
 */
export type FailoverDecision =
  | {
    failsOver: true;
    /**
     * How long to wait for the failed node before failing over, in milliseconds. The wait restarts whenever
     * the cluster has no majority.
     */
    afterMs: number;
    /**
     * The node that a placement constraint requires. Only a replacement machine with this name can take over
     * the workload.
     */
    onlyOn?: string;
  }
  | { failsOver: false } & FailoverBlocker;

/** Why a workload does not fail over. If several reasons apply, the first one listed is reported. */
export type FailoverBlocker =
  /**
   * The workload, or another workload that shares volumes with it, has data in a host directory that is
   * neither mirrored nor backed up.
   */
  | { reason: "pinned-folder"; folder: string }
  /** The workload has completed, has failed permanently, or is being removed. */
  | { reason: "ended" }
  | { reason: "stopped" }
  | { reason: "global-service" }
  /**
   * The workload, or another that shares volumes with it, depends on something that only the machine of its
   * application's home node has.
   */
  | { reason: "home-tie" }
  | { reason: "named-node"; node: string }
  /** The workload has a time to live and no volume; see `staysUntilExpiry`. */
  | { reason: "time-to-live" }
  | { reason: "restart-no" }
  /**
   * The workload writes to a network share, whose server would still accept writes from the old instance.
   * Only `node lost` starts the workload on another node.
   */
  | { reason: "writes-share"; share: string }
  /** The workload's volumes are not mirrored. Only `node lost` can restore their backups. */
  | { reason: "no-mirror" }
  /**
   * The workload does not fail over, because it belongs to no application and the setting
   * `respawn-on-node-failure` is off.
   */
  | { reason: "respawn-off" }
  /**
   * The node's agent was stopped on purpose, so the workload may still be running there. Without a mirrored
   * volume, nothing would keep a replacement from running at the same time, or from losing writes.
   */
  | { reason: "agent-stopped" };

/** What is known of an unreachable node. */
export interface Absence {
  /**
   * State of the node's agent: `stopped` if it left gracefully, including at a machine shutdown, and `failed`
   * if it crashed, stalled or is cut off.
   */
  agent: "stopped" | "failed";
  /**
   * Whether the unreachable node still writes to the mirrors of the workload's volumes; see {@linkcode
   * judgeWrites}.
   */
  writes: "arriving" | "ceased" | "unknown";
  /** Whether the tunnel to the unreachable node's machine is down. */
  isCutOff?: boolean;
  /** Whether the unreachable node's proxy, which is also its name server, has stopped too. */
  isProxyGone?: boolean;
}

const DEAD: Absence = { agent: "failed", writes: "ceased" };

/** The inputs of a failover decision, other than the workload's request. */
export interface FailoverFacts {
  /** Whether the workload has volumes, and all of them are mirrored. */
  isMirrored: boolean;
  /**
   * Whether the workload has volumes. By default, true if the workload's request lists a volume. That default
   * misses volumes which only the image declares.
   */
  hasVolumes?: boolean;
  /** The workload's published status. Defaults to "running". */
  status?: WorkloadState["status"];
  /** Requests of the other workloads that share volumes with this one. */
  group?: readonly Pick<VmSpawnRequest, "mounts" | "ports" | "routing" | "sleepAfterMs">[];
  /**
   * Absent unless the workload depends on other services. `moved` means that one of their replicas has
   * changed its address since the agent on the workload's node became unreachable. The workload then cannot
   * reach that replica, because only the agent could give it the new address.
   */
  dependencies?: "unmoved" | "moved";
  /**
   * How the workload's node has become unreachable, for example whether only its agent has stopped. By
   * default, the whole machine is assumed dead.
   */
  absence?: Absence;
  /** Whether workloads outside applications are rescheduled; true by default. */
  respawns?: boolean;
}

/**
 * Decides whether and when a workload fails over. The rescheduler, the application controller, leases,
 * shutdowns, spare images and `check` all use this function. Whether the failover then succeeds depends on
 * the cluster: it needs a majority, a node with enough capacity and, for volumes, a mirror that is in sync.
 * See docs/explanations/failover.md.
 */
export function decideFailover(request: VmSpawnRequest, facts: FailoverFacts): FailoverDecision {
  const { isMirrored, status = "running", group = [], respawns = true, absence = DEAD } = facts;
  const { hasVolumes = requestedVolumes(request).length > 0 } = facts;
  const [folder] = [request, ...group].flatMap(pinnedDirectories);
  if (folder !== undefined) return { failsOver: false, reason: "pinned-folder", folder };
  if (isOneOf(status, ["completed", "failed", "stopping"])) return { failsOver: false, reason: "ended" };
  if (status === "stopped") return { failsOver: false, reason: "stopped" };
  if (request.replica?.isGlobal) return { failsOver: false, reason: "global-service" };
  if (request.homeTie !== undefined) return { failsOver: false, reason: "home-tie" };
  if (request.node !== "") return { failsOver: false, reason: "named-node", node: request.node };
  if (request.ttlSeconds > 0 && !hasVolumes) return { failsOver: false, reason: "time-to-live" };
  if (request.restart === "no") return { failsOver: false, reason: "restart-no" };
  const [share] = exclusiveShares(request);
  if (share !== undefined) return { failsOver: false, reason: "writes-share", share };
  if (hasVolumes && !isMirrored) return { failsOver: false, reason: "no-mirror" };
  if (request.replica === undefined && !respawns) return { failsOver: false, reason: "respawn-off" };
  if (!hasVolumes && absence.agent === "stopped") return { failsOver: false, reason: "agent-stopped" };
  const afterMs = hasVolumes && isAwaited(request, facts) ? AGENT_GRACE_MS : 0;
  const onlyOn = namedNode(request);
  return { failsOver: true, afterMs, ...onlyOn !== undefined && { onlyOn } };
}

/**
 * Whether a workload with mirrored volumes should wait for its node's agent to come back, instead of failing
 * over now.
 */
function isAwaited(request: VmSpawnRequest, facts: FailoverFacts): boolean {
  const { status = "running", group = [], dependencies, absence = DEAD } = facts;
  const { agent, writes, isCutOff, isProxyGone } = absence;
  const all = [request, ...group];
  if (agent === "stopped") return writes !== "ceased";
  // Whether the workload needs its agent now. Only the agent starts and wakes workloads, and routes their
  // connections to new addresses.
  const needsAgent = status !== "running" || dependencies === "moved" ||
    all.some(({ sleepAfterMs }) => sleepAfterMs > 0);
  const needsProxy = dependencies !== undefined || all.some(usesHttp);
  return writes === "arriving" && !needsAgent && !isCutOff && !(needsProxy && isProxyGone);
}

/**
 * Decides whether a volume's primary node is still writing to its mirror, although its agent is unreachable.
 * `idleMs` is the time since the mirror's latest write, and `awayMs` the time since the agent became
 * unreachable.
 *
 * Normally, the writes have ceased if none has arrived for {@linkcode MAX_HEARTBEAT_GAP_MS}.
 *
 * The rule is stricter if the machine kept running without its agent, that is, if it has written since or the
 * agent was stopped deliberately. Such a machine may just be overloaded, so both times must exceed twice that
 * limit.
 */
export function judgeWrites(
  { idleMs, awayMs, agent }: { idleMs: number | "unknown"; awayMs: number; agent?: Absence["agent"] },
): Absence["writes"] {
  if (idleMs === "unknown") return idleMs;
  if (idleMs === Infinity) return "ceased";
  const hasOutlivedAgent = agent === "stopped" || idleMs < awayMs;
  const hasCeased = hasOutlivedAgent
    ? Math.min(idleMs, awayMs) > 2 * MAX_HEARTBEAT_GAP_MS
    : idleMs > MAX_HEARTBEAT_GAP_MS;
  return hasCeased ? "ceased" : "arriving";
}

/**
 * Whether a workload may run only while its node holds a lease on its volumes. That is so if the workload
 * could fail over.
 *
 * Constraints that tie the workload to its node do not exempt it, for two reasons. `hypercore node lost` can
 * reassign its volumes regardless. And an expiring lease is also what frees a mirrored volume whose agent is
 * gone.
 */
export function needsLease(
  { restart }: VmSpawnRequest,
  { isMirrored }: Pick<FailoverFacts, "isMirrored">,
): boolean {
  return decideFailover(create(VmSpawnRequestSchema, { restart }), { isMirrored, hasVolumes: true })
    .failsOver;
}

/**
 * Decides whether a workload may fail over to another node, based on the state that the workload's node has
 * published. See {@linkcode decideFailover}.
 */
export function failoverOf(
  { sourceRequest = create(VmSpawnRequestSchema), mirrored, status }: WorkloadState,
  facts: Partial<FailoverFacts> = {},
): FailoverDecision {
  return decideFailover(sourceRequest, { isMirrored: mirrored, status, ...facts });
}
