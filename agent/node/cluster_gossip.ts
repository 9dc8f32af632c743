import type { LogSearch } from "../forwarding/log_search.ts";
import type { QueryAnswers } from "../forwarding/query_answers.ts";
import type { ClusterRoutes } from "../cluster/cluster_routes.ts";
import { GOSSIP } from "../cluster/core/tags.ts";
import type { RecordSync } from "../records/record_sync.ts";
import type { SharedParts } from "./cluster_parts.ts";

/** Receivers of gossip messages, in addition to the cluster core. */
export interface GossipReceivers {
  routes: Pick<ClusterRoutes, "haveMoved">;
  answers: Pick<QueryAnswers, "handle">;
  logs: Pick<LogSearch, "answer">;
  recordSync: Pick<RecordSync, "received">;
}

/** Passes membership changes, user events and queries from gossip to the cluster core and the other receivers. */
export function receiveGossip(
  parts: SharedParts,
  { routes, answers, logs, recordSync }: GossipReceivers,
): void {
  const { membership, core, driver, durable, events, manager, network, log } = parts;
  const membersChanged = () => {
    network.changed();
    if (routes.haveMoved()) void manager.syncRoutes();
    driver.input((nowMs) => core.members(nowMs, [...membership.members().values()]));
    if (membership.members().size > 1) durable.notePeers();
  };
  membership.listen({
    members: membersChanged,
    userEvent(name, payload) {
      if (name === GOSSIP.record) return void recordSync.received(payload);
      driver.input((nowMs) => core.userEvent(nowMs, name, payload));
      if (name.startsWith("hypercore_")) return;
      events.emit("", { case: "user", value: { name, payload: payload as Uint8Array<ArrayBuffer> } });
    },
    query(query) {
      switch (query.name) {
        case GOSSIP.heartbeat:
        case GOSSIP.stateDelta:
          return driver.input((nowMs) => core.userEvent(nowMs, query.name, query.payload));
        case GOSSIP.record:
          return void recordSync.received(query.payload);
        case GOSSIP.findLog:
          return void logs.answer(query).catch((error) => {
            log.warn("cannot look for a log", { error: String(error) });
          });
        default:
          return answers.handle(query);
      }
    },
    nameLost: () => parts.stop(),
    memberEvent: (member, what) => events.emit(member.name, { case: "member", value: what }),
  });
  membersChanged();
}

/** Forwards this node's workload events to the cluster's event stream until the node leaves. */
export async function forwardWorkloadEvents(parts: SharedParts): Promise<void> {
  const { manager, nodeName, events, signal, log } = parts;
  try {
    for await (const event of manager.watch(signal)) {
      events.emit(nodeName, { case: "workload", value: { ...event, atMs: BigInt(event.atMs) } });
    }
  } catch (error) {
    if (!signal.aborted) log.error("cannot follow this node's events", { error: String(error) });
  }
}
