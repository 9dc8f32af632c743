import type { Counters } from "./memberlist/context.ts";
import type { Transport } from "./net/transport.ts";
import type { SerfCounters } from "./serf/counters.ts";
import type { SerfCore } from "./serf/serf_core.ts";

/**
 * Interface to the application's metrics registry. The registry calls `read` for the current value on each scrape (in prom-client:
 * `collect`).
 */
export interface MetricsRegistry {
  counter(name: string, help: string, read: () => number): void;
  gauge(name: string, help: string, read: () => number): void;
}

const COUNTERS: Record<keyof Counters, [name: string, help: string]> = {
  packetsReceived: ["packets_received_total", "Packets received"],
  packetsSent: ["packets_sent_total", "Packets sent"],
  packetsBad: ["packets_bad_total", "Packets dropped because they could not be read"],
  bytesReceived: ["bytes_received_total", "Bytes received in packets"],
  bytesSent: ["bytes_sent_total", "Bytes sent in packets"],
  messagesReceived: ["messages_received_total", "Messages received in packets"],
  streamsDialed: ["streams_dialed_total", "Streams opened"],
  streamsServed: ["streams_served_total", "Streams answered"],
  streamsFailed: ["streams_failed_total", "Streams that failed"],
  streamsRefused: [
    "streams_refused_total",
    "Streams closed at a limit: on all streams, on those of one address, or on their buffered bytes",
  ],
  probes: ["probes_total", "Nodes probed"],
  probesFailed: ["probes_failed_total", "Probes that got no response"],
  suspicions: ["suspicions_total", "Nodes suspected"],
  refutations: ["refutations_total", "Times this node refuted a report that it had failed or left"],
  deaths: ["deaths_total", "Nodes declared dead"],
  conflicts: ["name_conflicts_total", "Names claimed by two running nodes"],
  mergesRefused: [
    "merges_refused_total",
    "Full state exchanges rejected because of incompatible protocol versions",
  ],
  broadcastsDropped: ["broadcasts_dropped_total", "Membership updates dropped because the queue was full"],
  pushPulls: ["push_pulls_total", "Full state exchanges with other nodes"],
  acks: ["acks_received_total", "Acks received"],
  nacks: ["nacks_received_total", "Replies from nodes that could not reach the target of an indirect probe"],
  implausible: ["incarnations_refused_total", "Incarnation numbers rejected as implausibly high"],
  limited: [
    "requests_over_limit_total",
    "Nodes, indirect pings, name checks and streams dropped at a limit",
  ],
  eagerRounds: [
    "eager_rounds_total",
    "Times that broadcasts were sent without waiting for the gossip interval",
  ],
};

const SERF_COUNTERS: Record<keyof SerfCounters, [name: string, help: string]> = {
  userEvents: ["user_events_total", "User events delivered, this node's own included"],
  queries: ["queries_total", "Queries handled, this node's own included"],
  queryAnswers: ["query_answers_total", "Acknowledgements and responses received for queries"],
  relays: ["relays_total", "Query responses relayed for other nodes"],
  limited: [
    "messages_over_limit_total",
    "Events and queries dropped because there were too many at a time",
  ],
};

/** Registers the metrics of this node's gossip, with the prefix `hypercore_gossip_`. */
export function registerMetrics(registry: MetricsRegistry, core: SerfCore, transport: Transport): void {
  const { memberlist } = core;
  for (const [key, [name, help]] of Object.entries(COUNTERS)) {
    registry.counter(`hypercore_gossip_${name}`, help, () => memberlist.counters[key as keyof Counters]);
  }
  registry.counter(
    "hypercore_gossip_packets_lost_total",
    "Packets that this machine could not send or receive",
    () => transport.dropped,
  );
  registry.counter(
    "hypercore_gossip_times_refused_total",
    "Lamport times rejected as implausibly far ahead",
    () => core.timesRefused,
  );
  for (const [key, [name, help]] of Object.entries(SERF_COUNTERS)) {
    registry.counter(`hypercore_gossip_${name}`, help, () => core.counters[key as keyof SerfCounters]);
  }
  const gauge = (name: string, help: string, read: () => number) =>
    registry.gauge(`hypercore_gossip_${name}`, help, read);
  gauge(
    "health_score",
    "Local health score of the failure detector; 0 is healthy, and higher values slow its probes down",
    () => memberlist.healthScore,
  );
  gauge("members_alive", "Members that neither failed nor left", () => core.members.aliveCount);
  gauge("members_failed", "Members that failed", () => core.members.failed.size);
  gauge("members_left", "Members that left", () => core.members.left.size);
  registry.counter(
    "hypercore_gossip_messages_dropped_total",
    "Intents, queries and user events dropped because too many were queued",
    () => core.sizes.dropped,
  );
  for (const key of Object.keys(core.sizes) as (keyof SerfCore["sizes"])[]) {
    if (key === "dropped") continue;
    const name = key.replace(/[A-Z]/g, (letter) => `_${letter.toLowerCase()}`);
    gauge(`size_${name}`, `Entries: ${name.replaceAll("_", " ")}`, () => core.sizes[key]);
  }
}
