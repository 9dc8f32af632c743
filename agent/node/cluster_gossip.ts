import type { Log } from "../../runtime/lib/log.ts";
import { GOSSIP } from "../cluster/state/core/tags.ts";
import type { DurableState } from "../cluster/state/durable.ts";
import type { Cluster } from "../cluster/state/mod.ts";
import type { Forwarding } from "../scheduling/forwarding/mod.ts";
import type { PeerNetwork } from "../cluster/peer/network.ts";
import type { WorkloadManager } from "../workloads/manager.ts";

/** Receivers of gossip messages, in addition to the cluster. */
export interface GossipReceivers {
  network: Pick<PeerNetwork, "changed">;
  durable: Pick<DurableState, "notePeers">;
  manager: Pick<WorkloadManager, "syncRoutes">;
  forwarding: Pick<Forwarding, "answers" | "logs">;
  /** Stops the agent, because another node has its name. */
  stop: () => void;
  log: Log;
}

/** Passes membership changes, user events and queries from gossip to the cluster core and the other receivers. */
export function receiveGossip(
  { membership, core, driver, routes, events, recordSync }: Cluster,
  { network, durable, manager, forwarding: { answers, logs }, stop, log }: GossipReceivers,
): void {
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
    nameLost: stop,
    memberEvent: (member, what) => events.emit(member.name, { case: "member", value: what }),
  });
  membersChanged();
}

/** Forwards this node's workload events to the cluster's event stream until the node leaves. */
export async function forwardWorkloadEvents(
  { membership, events, signal }: Cluster,
  { manager, log }: { manager: WorkloadManager; log: Log },
): Promise<void> {
  try {
    for await (const event of manager.watch(signal)) {
      events.emit(membership.self.name, { case: "workload", value: { ...event, atMs: BigInt(event.atMs) } });
    }
  } catch (error) {
    if (!signal.aborted) log.error("cannot follow this node's events", { error: String(error) });
  }
}
