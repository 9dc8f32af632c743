import { setTimeout } from "node:timers/promises";
import { resolveEndpoints, type Resolver, systemResolver } from "../../gossip/net/resolve.ts";
import { backoffMs } from "../../runtime/lib/backoff.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";
import { isLoopback } from "../../runtime/lib/hosts.ts";
import type { Log } from "../../runtime/lib/log.ts";
import type { NodeIdentity } from "../trust/beacon/identity.ts";
import { PinnedPeers } from "../trust/beacon/identity_pins.ts";
import { HandshakeIdentity } from "../trust/beacon/pinned_identities.ts";
import type { AgentConfig } from "../config.ts";
import { ClusterSecrets, newSecret } from "../cluster/members/cluster_secrets.ts";
import {
  EnrolError,
  type Enrolment,
  NoSubnetError,
  requestEnrolment,
} from "../cluster/members/enrol_client.ts";
import { gossipKeys, hasGossipKeys, KEYRING_FILE } from "../cluster/members/gossip_keys.ts";
import { parseJoinToken } from "../cluster/members/join_token.ts";
import type { NodeKeys } from "../cluster/members/mod.ts";
import { prefixOf } from "../cluster/subnets/core/cidr.ts";

/** Default gossip port of members. */
const DEFAULT_PORT = 7_946;
/** Number of routes that fit into a request for enrolment beside its other fields. */
const SENT_ROUTES = 512;
/** First and maximum delay of the exponential backoff between attempts to join, milliseconds. */
const [FIRST_RETRY_MS, LAST_RETRY_MS] = [200, 10_000];

export interface NodeKeysOptions {
  identity: NodeIdentity;
  log: Log;
  signal: AbortSignal;
  /** Networks that the cluster's pool of subnets must not overlap, IPv4 CIDR, the largest first; none by default. */
  routes?: readonly string[];
  /** DNS resolver; the system's by default. */
  resolver?: Resolver;
}

/**
 * Loads the keys of this node's cluster. A new node with a join token is first enrolled by a member. A new node without members to
 * join creates a cluster. If a new node has members to join but no join token, throws an Error that names the command to create
 * one.
 */
export async function openKeys(config: AgentConfig, options: NodeKeysOptions): Promise<NodeKeys> {
  const { cluster, dataDir, insecure } = config;
  const isLocal = isLoopback(cluster.bind.host);
  const loadRing = () => gossipKeys({ dataDir, given: cluster.key, insecure, isLocal });
  const secrets = await ClusterSecrets.open(dataDir);
  const isOpen = insecure || (isLocal && !secrets.exist);
  if (cluster.joinToken === undefined && isOpen) return { ring: await loadRing() };
  if (secrets.exist) {
    // The key from the command line may have been rotated since, so a stored one takes precedence.
    const given = await hasGossipKeys(dataDir) ? undefined : cluster.key;
    return { ring: await gossipKeys({ dataDir, given, insecure: false, isLocal: false }), secrets };
  }
  if (cluster.joinToken !== undefined) {
    const enrolment = await askMembers(config, options);
    options.log.info("became a member of the cluster", { enrolledBy: enrolment.nodeId });
    const ring = { keys: enrolment.keys.gossipKeys, file: `${dataDir}/${KEYRING_FILE}`, isNew: false };
    return { ring, secrets, enrolment };
  }
  if (cluster.joins.length > 0) {
    throw new Error(
      `Cannot join "${cluster.joins[0]}": this node is not a member yet; ` +
        `run "hypercore join-token create" on a member, and start this agent with the line it prints; ` +
        "--insecure joins a cluster without keys",
    );
  }
  await secrets.replace({ version: 1n, secrets: [newSecret()] });
  return { ring: await loadRing(), secrets };
}

/** Asks the members one after the other until one enrols this node. */
async function askMembers(config: AgentConfig, options: NodeKeysOptions): Promise<Enrolment> {
  const { cluster: { joins, joinToken }, nodeName } = config;
  const { identity, log, signal, routes = [], resolver = systemResolver() } = options;
  const request = {
    node: { id: identity.nodeId, name: nodeName },
    identity: new HandshakeIdentity({ identity, pins: new PinnedPeers(), nowMs: Date.now, onPinned() {} }),
    token: parseJoinToken(joinToken!),
    subnet: {
      pool: config.subnetPool,
      prefix: prefixOf(config.subnet),
      routes: routes.slice(0, SENT_ROUTES),
    },
    recordsDigest: 0n,
    keysId: { version: 0n, digest: 0n },
    isMember: () => false,
    signal,
  };
  for (let retries = 0;; retries++) {
    const reasons: string[] = [];
    const failed = (address: string, error: unknown) => {
      signal.throwIfAborted();
      if (error instanceof NoSubnetError) throw error;
      if (error instanceof EnrolError) {
        throw new Error(`Cannot join "${address}": ${error.message}`, { cause: error });
      }
      reasons.push(`${address}: ${reasonOf(error)}`);
      return [];
    };
    for (const address of joins) {
      const endpoints = await resolveEndpoints(address, { defaultPort: DEFAULT_PORT, resolver, signal })
        .catch((error) => failed(address, error));
      for (const { host, port } of endpoints) {
        try {
          return await requestEnrolment({ host, port }, request);
        } catch (error) {
          failed(address, error);
        }
      }
    }
    log.warn("cannot join yet, retrying", { reasons });
    const delayMs = backoffMs(retries, { firstMs: FIRST_RETRY_MS, maxMs: LAST_RETRY_MS });
    await setTimeout(delayMs, undefined, { signal });
  }
}
