/**
 * Keeps an agent from starting beside agents of releases before 0.6.0. They speak the same protocol version, but lack
 * calls and fields on which this release relies. Their `upgrade` does not know that, but restores its own version if
 * the new agent exits without having raised the data format. See docs/guides/maintenance.md.
 *
 * @module
 */
import { once } from "node:events";
import { PeerService } from "../../proto/gen/hypercore/v1/peer_pb.ts";
import { connectTls } from "../../runtime/deno/tls_connect.ts";
import { AbortScope } from "../../runtime/lib/async.ts";
import { cannot, reasonOf } from "../../runtime/lib/errors.ts";
import { FORMATS } from "../../runtime/lib/formats.ts";
import { Semaphore } from "../../runtime/lib/locks.ts";
import type { Log } from "../../runtime/lib/log.ts";
import { featureLevelOf } from "../cluster/core/upgrades.ts";
import { MAX_CONCURRENT_REQUESTS } from "../cluster/members/catch_up.ts";
import { KnownAddresses } from "../cluster/members/known_addresses.ts";
import { ADDRESSES_FILE, type NodeKeys } from "../cluster/members/mod.ts";
import { CLUSTER_DIR } from "../cluster/mod.ts";
import { PeerClients } from "../cluster/peer/client.ts";
import { PROTOCOL } from "../cluster/peer/handshake/dial.ts";
import { PeerKeys } from "../cluster/peer/handshake/peer_keys.ts";
import { fingerprintOf, peerCertificate } from "../cluster/peer/handshake/transcript.ts";
import type { HostPort } from "../config.ts";
import type { NodeIdentity } from "../trust/beacon/identity.ts";
import { PinnedPeers } from "../trust/beacon/identity_pins.ts";
import { HandshakeIdentity } from "../trust/beacon/pinned_identities.ts";
import { readDataFormat } from "./data_format.ts";

/** Time in which the members must respond, in milliseconds. A member that does not respond counts as down. */
const RESPONSE_MS = 5_000;
/** The lowest feature level with which this release works, which is that of 0.6.0. */
const OLDEST_LEVEL = 2;

export interface OutdatedPeersOptions {
  identity: NodeIdentity;
  keys: NodeKeys;
  log: Log;
  signal: AbortSignal;
}

/**
 * Throws `precondition` if a known member, or the member that has just enrolled this node, runs a release before 0.6.0.
 * Writes nothing, and takes no part in gossip.
 *
 * Asks nobody once the data directory has this build's format. Such a node cannot go back that far, so an
 * outdated member must not keep it from starting. `check` names that member instead.
 */
export async function refuseOutdatedPeers(dataDir: string, options: OutdatedPeersOptions): Promise<void> {
  if (Number(await readDataFormat(dataDir)) >= FORMATS.data) return;
  const { keys: { enrolment }, log } = options;
  const members = enrolment === undefined
    ? (await KnownAddresses.open(`${dataDir}/${CLUSTER_DIR}/${ADDRESSES_FILE}`, log)).all
    : new Map([[enrolment.nodeId, enrolment.address]]);
  using deadline = new AbortScope([options.signal], { timeoutMs: RESPONSE_MS, ignoresStalls: true });
  const { signal } = deadline;
  const places = new Semaphore(MAX_CONCURRENT_REQUESTS);
  const outdated: string[] = [];
  await Promise.all(Array.from(members, async ([nodeId, address]) => {
    try {
      const state = await places.run(() => fetchState({ nodeId, ...address }, { ...options, signal }));
      // An agent that has not published its first state yet has neither a capacity nor tags.
      if (state?.capacity && featureLevelOf(state.tags) < OLDEST_LEVEL) {
        outdated.push(state.node?.name ?? nodeId);
      }
    } catch (error) {
      log.debug("cannot ask a member for its release", { ...address, reason: reasonOf(error) });
    }
  }));
  options.signal.throwIfAborted();
  if (outdated.length === 0) return;
  const names = outdated.sort().join(", ");
  const reason = `this release does not work with 0.5.0 or earlier, which runs on ${names}; ` +
    "upgrade all nodes to 0.6.0 first, or stop all agents and upgrade them at once";
  throw cannot("start", "precondition", reason);
}

/** Returns a member's state, which alone has its feature level. Throws unless the member is a running agent with this cluster's keys. */
async function fetchState(
  { nodeId, ...address }: HostPort & { nodeId: string },
  { identity, keys: { enrolment, secrets, ring }, signal }: OutdatedPeersOptions,
) {
  const fingerprint = await readFingerprint(address, signal);
  await using clients = new PeerClients({
    nodeId: identity.nodeId,
    keys: new PeerKeys(() => enrolment?.keys.secrets ?? (secrets?.exist ? secrets.all : ring.keys)),
    identity: new HandshakeIdentity({ identity, pins: new PinnedPeers(), nowMs: Date.now, onPinned() {} }),
    resolve: () => ({ ...address, fingerprint }),
  });
  return (await clients.client(PeerService, nodeId).fetchState({}, { signal })).state;
}

/**
 * Returns the fingerprint of the certificate at an address, which a running node learns from gossip. It needs no
 * proof, because the handshake of a call binds the cluster's key to that certificate.
 */
async function readFingerprint(address: HostPort, signal: AbortSignal): Promise<string> {
  signal.throwIfAborted();
  const socket = connectTls({
    ...address,
    rejectUnauthorized: false,
    ALPNProtocols: [PROTOCOL.calls],
    // A random server name, so that TLS never resumes a session that it had with another node.
    servername: `${crypto.randomUUID()}.hypercore.internal`,
  });
  socket.on("error", () => {}); // `once` handles errors only until the connection is open.
  try {
    await once(socket, "secureConnect", { signal });
    const certificate = peerCertificate(socket);
    if (certificate === undefined) throw new Error("it has no certificate");
    return fingerprintOf(certificate);
  } finally {
    socket.destroy();
  }
}
