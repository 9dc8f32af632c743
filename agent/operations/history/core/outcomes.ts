import { type StoredIncident, Visibility } from "../../../../proto/gen/hypercore/v1/history_pb.ts";
import { failoverOf } from "../../../spec/failover.ts";
import { requestedVolumes } from "../../../spec/mounts.ts";
import { hasReason } from "../../../spec/state_reasons.ts";
import {
  isAboutNode,
  type ObservedReplica,
  type ObservedService,
  type Outcome,
  withoutSecrets,
} from "./observation.ts";

type Result = { outcome: Outcome; outcomeDetail: string };

/**
 * Returns how an incident has ended. `affected` are the incident's replicas that are still supposed to serve.
 */
export function endOf(
  incident: StoredIncident,
  { affected, service }: { affected: readonly ObservedReplica[]; service: ObservedService | undefined },
): Result {
  const instances = affected.flatMap(({ id, instance }) => instance ? { id, ...instance } : []);
  if (instances.length === 0) return result(service?.replicas.length ? "replaced" : "removed");
  const moved = instances.filter(({ node }) => node !== incident.node);
  // Decide whether the incident ended with a move to another node. If a node has failed, one moved replica is
  // enough. Other incidents can involve replicas on several nodes, but store only one of these nodes, so they
  // count as moved only if no replica is on that node now.
  if (moved.length > 0 && (isAboutNode(incident) || moved.length === instances.length)) {
    const { mirrored, sourceRequest } = moved[0].state;
    const hasData = sourceRequest !== undefined && requestedVolumes(sourceRequest).length > 0;
    const nodes = [...new Set(moved.map(({ node }) => node))].sort().join(" and ");
    return result(`moved-${mirrored ? "mirror" : hasData ? "backup" : "none"}`, nodes);
  }
  // Compare start times to check whether the replicas still run in the same containers as before the
  // incident. A replica's earlier start time is unknown if this node never received its node's state. In that
  // case, check whether the replica started before the incident.
  const isSame = instances.every(({ id, state }) =>
    incident.replicas[id]
      ? Number(state.startedAtMs) === incident.replicas[id]
      : state.startedAtMs <= incident.startedAtMs
  );
  return result(isSame && incident.kind !== "crash" ? "recovered" : "restarted");
}

/** Returns what an ongoing incident is waiting for. */
export function progressOf(
  incident: StoredIncident,
  { affected, visibility, respawns }: {
    affected: readonly ObservedReplica[];
    visibility: Visibility;
    respawns?: boolean;
  },
): Result {
  const instance = affected.find(({ isAvailable }) => !isAvailable)?.instance;
  if (instance === undefined) return result("pending");
  const { state, absence } = instance;
  if (state.status === "failed") return result("gave-up");
  if (absence === undefined) {
    const isBlocked = state.status === "backing-off" && !hasReason(state, "exited");
    if (isBlocked) return result("blocked", withoutSecrets(state.reason));
    const isKept = incident.kind === "unhealthy" && state.sourceRequest?.health?.onFailure !== "restart";
    return result(isKept ? "restart-no" : "pending");
  }
  const agent = absence.kind === "node-down" ? "failed" : "stopped";
  const decision = failoverOf(state, { absence: { agent, writes: "ceased" }, respawns });
  if (!decision.failsOver) return result(decision.reason);
  return result(visibility === Visibility.FULL ? "pending" : "no-majority");
}

function result(outcome: Outcome, outcomeDetail = ""): Result {
  return { outcome, outcomeDetail };
}

/** Returns a copy of an incident that is marked as ended. The incident's outage must already be over. */
export function ended(
  incident: StoredIncident,
  end: Pick<StoredIncident, "outcome" | "outcomeDetail" | "endedAtMs">,
): StoredIncident {
  const { kind, hasHttp, outageMs, startedAtMs } = incident;
  // Count no downtime if the agent was merely stopped and has come back, because containers keep running
  // without it. An HTTP service (`hasHttp`) still counts as down, because the node's proxy was down too.
  const hasServed = kind === "agent-stopped" && end.outcome === "recovered" && !hasHttp;
  // Never end an incident before its start, even if the clock was set back.
  return {
    ...incident,
    ...end,
    outageMs: hasServed ? 0 : outageMs,
    endedAtMs: Math.max(end.endedAtMs, startedAtMs),
  };
}
