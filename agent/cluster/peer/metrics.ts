import type { Registry } from "prom-client";
import type { CallOutcome } from "../../rpc/count_calls.ts";
import { eventMetrics, polledMetrics } from "../../rpc/metrics.ts";
import type { HandshakeRefusal } from "./handshake/messages.ts";

/** Event of a connection between nodes, for the metrics. */
export type PeerObservation =
  /** A connection from another node was authenticated. `ms` is the time since its first byte. */
  | { kind: "accepted"; ms: number }
  /**
   * An incoming connection was refused. `limit`: too many are open; `silence`: timed out before the first byte; `tls`: the TLS
   * handshake failed.
   */
  | { kind: "refused"; reason: HandshakeRefusal | "limit" | "silence" | "tls" }
  /** A connection to another node was opened and authenticated. `ms` is the time that this took. */
  | { kind: "dialled"; ms: number }
  | { kind: "dial-failed"; reason: HandshakeRefusal | "network" }
  /** A call from another node ended. */
  | { kind: "call" } & CallOutcome
  | { kind: "stream" };

/** Callback for events of connections between nodes. */
export type Observe = (observation: PeerObservation) => void;

const SECONDS = [0.002, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10];

/** Registers the metrics of connections between nodes, and returns a function that updates them. */
export function peerMetrics(
  registry: Registry,
  gauges: { incoming: () => number; outgoing: () => number; pending: () => number },
): Observe {
  const { gauge, gaugeBy } = polledMetrics(registry);
  const { counter, histogram } = eventMetrics(registry);
  const handshakes = histogram(
    "hypercore_peer_handshake_duration_seconds",
    "Time to open an authenticated connection between nodes, seconds",
    { buckets: SECONDS, labelNames: ["direction"] },
  );
  const failures = counter(
    "hypercore_peer_handshake_failures_total",
    "Connections between nodes that failed before authentication",
    ["direction", "reason"],
  );
  const calls = counter("hypercore_peer_calls_total", "Calls from other nodes by method and outcome", [
    "method",
    "code",
  ]);
  const streams = counter(
    "hypercore_peer_gossip_streams_total",
    "Gossip connections accepted on the gossip port",
  );
  gaugeBy(
    "direction",
    "hypercore_peer_connections",
    "Open connections between nodes",
    () => [["in", gauges.incoming()], ["out", gauges.outgoing()]],
  );
  gauge(
    "hypercore_peer_pending_connections",
    "Connections to the gossip port without an identified protocol",
    gauges.pending,
  );
  return (seen) => {
    switch (seen.kind) {
      case "accepted":
        return handshakes.observe({ direction: "in" }, seen.ms / 1000);
      case "dialled":
        return handshakes.observe({ direction: "out" }, seen.ms / 1000);
      case "refused":
        return failures.inc({ direction: "in", reason: seen.reason });
      case "dial-failed":
        return failures.inc({ direction: "out", reason: seen.reason });
      case "call":
        return calls.inc({ method: seen.method, code: seen.code });
      case "stream":
        return streams.inc();
    }
  };
}
