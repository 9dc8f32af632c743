/**
 * Connections between nodes: the port that they share with gossip, mutual authentication, and calls in both directions.
 * `PeerNetwork` (`network.ts`) combines the port, the server and the clients; `handshake/` proves identity and membership.
 */

export { CALLER, type Caller, callerOf } from "./caller.ts";
export { loadPeerCertificate, type PeerCertificate, PROXY_CERTIFICATE_FILE } from "./certificate.ts";
export { NO_TIMEOUT, PeerClients, type PeerClientsOptions } from "./client.ts";
export type { PeerAddress } from "./handshake/dial.ts";
export { PeerKeys } from "./handshake/peer_keys.ts";
export { serveInstance } from "./instances.ts";
export { PEER_LIMITS, type PeerLimits } from "./limits.ts";
export { type Observe, PeerMetrics, type PeerObservation } from "./metrics.ts";
export { type PeerLocation, PeerNetwork } from "./network.ts";
export { type PeerHandlers, PeerPort, type PeerPortOptions } from "./port.ts";
export { PeerServer, type PeerServerOptions } from "./server.ts";
export { WITH_GRACE } from "./session.ts";
