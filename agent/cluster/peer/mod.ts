/**
 * Connections between nodes: the port that they share with gossip, mutual authentication, and calls in both directions.
 * `PeerNetwork` (`network.ts`) combines the port, the server and the clients; `handshake/` proves identity and membership.
 */

export { CALLER, callerOf } from "./caller.ts";
export { loadPeerCertificate, PROXY_CERTIFICATE_FILE } from "./certificate.ts";
export { NO_TIMEOUT } from "./client.ts";
export type { PeerAddress } from "./handshake/dial.ts";
export { serveInstance } from "./instances.ts";
export { peerMetrics } from "./metrics.ts";
export { type PeerLocation, PeerNetwork } from "./network.ts";
export { WITH_GRACE } from "./session.ts";
