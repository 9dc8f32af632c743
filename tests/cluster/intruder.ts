import assert from "node:assert/strict";
import type { NodeIdentity } from "../../agent/trust/beacon/identity.ts";
import { memoryHandshakeIdentity, memoryIdentity } from "../../agent/trust/beacon/testing.ts";
import { TAG } from "../../agent/cluster/core/tags.ts";
import { PeerClients } from "../../agent/cluster/peer/client.ts";
import { dialPeer, PROTOCOL } from "../../agent/cluster/peer/handshake/dial.ts";
import { PeerKeys } from "../../agent/cluster/peer/handshake/peer_keys.ts";
import { HandshakeError } from "../../agent/cluster/peer/handshake/messages.ts";
import { loadPeerCertificate, PROXY_CERTIFICATE_FILE } from "../../agent/cluster/peer/certificate.ts";
import { HopMembers } from "../../agent/proxy/hop/members.ts";
import { HopDialer, MembershipRefused } from "../../agent/proxy/hop/dialer.ts";
import { closeQuietly } from "../../agent/proxy/io/conn.ts";
import { type HopCredentials, openProxy, type Proxy } from "../../agent/proxy/mod.ts";
import { silentLog } from "../../runtime/lib/log.ts";
import { DEADLINE_MS } from "../support/until.ts";
import type { TestNode } from "./nodes.ts";

/** A node in this process, or a member of any cluster as gossip shows it. */
type Target = TestNode | {
  id: string;
  address: { host: string; port: number };
  tags: Readonly<Record<string, string>>;
};

function memberOf(node: Target) {
  return "running" in node ? node.running.cluster.membership.self : node;
}

/** Returns the address at which a node serves others. */
export function locate(node: Target) {
  const self = memberOf(node);
  return { nodeId: self.id, ...self.address, fingerprint: self.tags.fp };
}

/** Connects to a node for calls with these cluster secrets, by default as an outsider. Returns "accepted" or the refusal. */
export async function callWith(
  secrets: readonly Uint8Array[],
  node: Target,
  identity: NodeIdentity = memoryIdentity(),
): Promise<string> {
  try {
    const socket = await dialPeer(locate(node), {
      nodeId: identity.nodeId,
      identity: memoryHandshakeIdentity(identity),
      keys: new PeerKeys(() => secrets).current(),
      protocol: PROTOCOL.calls,
    });
    socket.destroy();
    return "accepted";
  } catch (error) {
    assert(error instanceof HandshakeError, String(error));
    return error.refusal;
  }
}

/** Returns clients for calls to a node with these cluster secrets, by default as an outsider. */
export function clientsWith(
  secrets: readonly Uint8Array[],
  node: Target,
  caller?: TestNode,
): PeerClients {
  const identity = caller?.identity ?? memoryIdentity();
  return new PeerClients({
    interceptors: caller && [caller.running.network.instances.identify],
    nodeId: identity.nodeId,
    keys: new PeerKeys(() => secrets),
    identity: memoryHandshakeIdentity(identity),
    resolve: () => locate(node),
  });
}

/** Opens a real proxy for a test node, so that the node has a hop port. */
export function realProxy(): Promise<Proxy> {
  const limits = { shutdownGraceMs: 200 };
  return openProxy({ bindHosts: ["127.0.0.1"], workers: 1, log: silentLog, limits });
}

/** Returns the credentials of a node's proxy, in a cluster with enrolment. */
export async function credentialsOf(
  { dataDir, identity }: { dataDir: string; identity: { nodeId: string } },
): Promise<HopCredentials> {
  const { certPem, keyPem } = await loadPeerCertificate(dataDir, {
    nowMs: Date.now(),
    file: PROXY_CERTIFICATE_FILE,
  });
  return { node: identity.nodeId, certificate: { cert: certPem, key: keyPem } };
}

/** Connects to the hop port of a node. Returns undefined if the node refuses that. */
export async function dialHop(
  own: HopCredentials,
  node: Target & { dataDir: string },
): Promise<Deno.Conn | undefined> {
  const { nodeId, host: hostname } = locate(node);
  const port = Number(memberOf(node).tags[TAG.hopPort]);
  const { certificate } = await credentialsOf({ dataDir: node.dataDir, identity: { nodeId } });
  const members = new HopMembers();
  members.set({ ...own, members: { [nodeId]: certificate.cert } });
  const dialer = new HopDialer(members, { end: closeQuietly });
  try {
    const peer = { kind: "peer", node: nodeId, hostname, port } as const;
    return (await dialer.dial(peer, AbortSignal.timeout(DEADLINE_MS))).conn;
  } catch (error) {
    assert(error instanceof MembershipRefused, String(error));
  }
}

/** Reports whether a node accepts a connection of {@linkcode dialHop}. */
export async function hopsWith(...attempt: Parameters<typeof dialHop>): Promise<boolean> {
  using conn = await dialHop(...attempt);
  return conn !== undefined;
}
