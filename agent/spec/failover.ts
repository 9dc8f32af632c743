import { create } from "@bufbuild/protobuf";
import {
  type VmSpawnRequest,
  VmSpawnRequestSchema,
  type WorkloadState,
} from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { MAX_HEARTBEAT_GAP_MS } from "../../runtime/mirror/contract.ts";
import { namedNode, pinnedDirectories } from "./directories.ts";
import { requestedVolumes } from "./mounts.ts";
import { usesHttp } from "./routing.ts";

/** Time for which a mirrored workload may run without its agent while a majority is up, milliseconds. */
export const AGENT_GRACE_MS = 120_000;

/** Whether another node starts a workload by itself after its node has failed: when, or why not. */
export type FailoverDecision =
  | {
    failsOver: true;
    /** Time for which its node is awaited, milliseconds. It begins anew whenever no majority is up. */
    afterMs: number;
    /** The node that a placement constraint names. Only a machine that replaces it under this name can take the workload. */
    onlyOn?: string;
  }
  | { failsOver: false } & FailoverBlocker;

/** Why a workload does not fail over. The first that applies is given. */
export type FailoverBlocker =
  /** It, or a workload of its group, has data in a folder of the node, which no mirror or backup contains. */
  | { reason: "pinned-folder"; folder: string }
  /** It has completed, has failed for good, or is being removed. */
  | { reason: "ended" }
  | { reason: "stopped" }
  | { reason: "global-service" }
  /** It, or a workload of its group, depends on the machine that is its home. */
  | { reason: "home-tie" }
  | { reason: "named-node"; node: string }
  | { reason: "restart-no" }
  /** Its volumes are not mirrored. Only `node lost` can restore their backups. */
  | { reason: "no-mirror" }
  /** It belongs to no application, and the agents lack `--respawn-on-node-failure`. */
  | { reason: "respawn-off" }
  /** Its agent was stopped on purpose, and it has no mirror that would keep it from running twice or losing writes. */
  | { reason: "agent-stopped" };

/** What is known of an unreachable node. */
export interface Absence {
  /** `stopped` if it has left gracefully, also at a shutdown of its machine; `failed` if it has crashed, stalls or is cut off. */
  agent: "stopped" | "failed";
  /** Whether the node still writes to the workload's mirrors; see {@linkcode judgeWrites}. */
  writes: "arriving" | "ceased" | "unknown";
  /** Whether the tunnel to its machine does not work. */
  isCutOff?: boolean;
  /** Whether its proxy, which is also its name server, has ended too. */
  isProxyGone?: boolean;
}

const DEAD: Absence = { agent: "failed", writes: "ceased" };

/** What counts besides a workload's request. */
export interface FailoverFacts {
  /** Whether it has volumes, and all are mirrored. */
  isMirrored: boolean;
  /** By default, whether the request names any. A template lacks those that its image declares. */
  hasVolumes?: boolean;
  /** Its published status; by default it runs. */
  status?: string;
  /** Requests of the workloads with which it shares volumes. */
  group?: readonly Pick<VmSpawnRequest, "mounts" | "ports" | "routing" | "sleepAfterMs">[];
  /** Set if it depends on other services; `moved` if a replica of these has got a new address since its agent was last heard. */
  dependencies?: "unmoved" | "moved";
  /** By default, its machine is dead. */
  absence?: Absence;
  /** Whether workloads outside applications are rescheduled; true by default. */
  respawns?: boolean;
}

/**
 * Decides whether and when a workload fails over. The rescheduler, the controller of applications, leases, shutdowns, spare images and `check`
 * all ask here. Whether the failover then succeeds depends on the cluster: it takes a majority, a node with room, and for volumes
 * a mirror in sync. See docs/explanations/failover.md.
 */
export function decideFailover(request: VmSpawnRequest, facts: FailoverFacts): FailoverDecision {
  const { isMirrored, status = "running", group = [], respawns = true, absence = DEAD } = facts;
  const { hasVolumes = requestedVolumes(request).length > 0 } = facts;
  const [folder] = [request, ...group].flatMap(pinnedDirectories);
  if (folder !== undefined) return { failsOver: false, reason: "pinned-folder", folder };
  if (["completed", "failed", "stopping"].includes(status)) return { failsOver: false, reason: "ended" };
  if (status === "stopped") return { failsOver: false, reason: "stopped" };
  if (request.replica?.isGlobal) return { failsOver: false, reason: "global-service" };
  if (request.homeTie !== undefined) return { failsOver: false, reason: "home-tie" };
  if (request.node !== "") return { failsOver: false, reason: "named-node", node: request.node };
  if (request.restart === "no") return { failsOver: false, reason: "restart-no" };
  if (hasVolumes && !isMirrored) return { failsOver: false, reason: "no-mirror" };
  if (request.replica === undefined && !respawns) return { failsOver: false, reason: "respawn-off" };
  if (!hasVolumes && absence.agent === "stopped") return { failsOver: false, reason: "agent-stopped" };
  const afterMs = hasVolumes && isAwaited(request, facts) ? AGENT_GRACE_MS : 0;
  const onlyOn = namedNode(request);
  return { failsOver: true, afterMs, ...onlyOn !== undefined && { onlyOn } };
}

/** Reports whether a mirrored workload is better off if it waits for its agent than if it fails over now. */
function isAwaited(request: VmSpawnRequest, facts: FailoverFacts): boolean {
  const { status = "running", group = [], dependencies, absence = DEAD } = facts;
  const { agent, writes, isCutOff, isProxyGone } = absence;
  const all = [request, ...group];
  if (agent === "stopped") return writes !== "ceased";
  // The agent starts and wakes workloads, and leads their connections to new addresses.
  const needsAgent = status !== "running" || dependencies === "moved" ||
    all.some(({ sleepAfterMs }) => sleepAfterMs > 0);
  const needsProxy = dependencies !== undefined || all.some(usesHttp);
  return writes === "arriving" && !needsAgent && !isCutOff && !(needsProxy && isProxyGone);
}

/**
 * Judges by the time since the latest write to a mirror (`idleMs`) whether its holder still works. `awayMs` is the time since that node's
 * agent became unreachable. A machine that has written since then may just be overloaded, and can be twice as late. One whose
 * `agent` was stopped was alive then, so only the silence since then counts.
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
 * Reports whether a workload with volumes may run only with a lease on them. What ties it to its node does not count: `node lost` takes
 * the volumes all the same, and the end of the lease is also what frees a mirrored volume that waits without an agent.
 */
export function needsLease(
  { restart }: VmSpawnRequest,
  { isMirrored }: Pick<FailoverFacts, "isMirrored">,
): boolean {
  return decideFailover(create(VmSpawnRequestSchema, { restart }), { isMirrored, hasVolumes: true })
    .failsOver;
}

/** Like {@linkcode decideFailover}, for a workload as its node publishes it. */
export function failoverOf(
  { sourceRequest = create(VmSpawnRequestSchema), mirrored, status }: WorkloadState,
  facts: Partial<FailoverFacts> = {},
): FailoverDecision {
  return decideFailover(sourceRequest, { isMirrored: mirrored, status, ...facts });
}
