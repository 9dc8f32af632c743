import { resolveEndpoints, type Resolver, systemResolver } from "../../gossip/net/resolve.ts";
import { sleep } from "../../runtime/lib/async.ts";
import { backoffMs } from "../../runtime/lib/backoff.ts";
import { prefixOf } from "../../runtime/lib/cidr.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";
import { isLoopback } from "../../runtime/lib/hosts.ts";
import type { Log } from "../../runtime/lib/log.ts";
import type { NodeIdentity } from "../trust/beacon/identity.ts";
import { PinnedPeers } from "../trust/beacon/identity_pins.ts";
import { HandshakeIdentity } from "../trust/beacon/pinned_identities.ts";
import type { AgentConfig, ClusterConfig } from "../config.ts";
import { type JoinerAddresses, JoinNetworkError } from "../cluster/members/call_back.ts";
import { ClusterSecrets, newSecret } from "../cluster/members/cluster_secrets.ts";
import {
  EnrolError,
  type Enrolment,
  NoSubnetError,
  requestEnrolment,
} from "../cluster/members/enrol_client.ts";
import { gossipKeys, hasGossipKeys, KEYRING_FILE } from "../cluster/members/gossip_keys.ts";
import { JOIN_TOKEN_VARIABLE, parseJoinToken, TOKEN_WITHOUT_ADDRESS } from "../cluster/members/join_token.ts";
import type { NodeKeys } from "../cluster/members/mod.ts";
import { lastingAddress, OwnAddress } from "../cluster/state/own_address.ts";
import { isAutomatic } from "./addresses.ts";
import { readMachineNetwork } from "./machine_network.ts";
import { rememberAddress } from "./remembered_address.ts";
import { DEFAULT_SUBNET, type MachineRoutes } from "../cluster/subnets/core/ranges.ts";

/** Default gossip port of members. */
const DEFAULT_PORT = 7_946;
/**
 * Maximum numbers of this machine's routes that an enrolment request lists, so that the member can assign a
 * subnet that avoids them. `SENT_WIDE_ROUTES` applies to very broad routes, such as a VPN's. The limits leave
 * space for the request's other fields.
 */
const SENT_ROUTES = 480, SENT_WIDE_ROUTES = 32;
/** Initial and maximum delay of the exponential backoff between join attempts, in milliseconds. */
const [FIRST_RETRY_MS, LAST_RETRY_MS] = [200, 10_000];
/**
 * Timeout of the first TCP handshake with each member address when there are several, in milliseconds. A
 * firewall may silently drop the packets to most of the addresses.
 */
const FIRST_CONNECT_MS = 3_000;

export interface NodeKeysOptions extends Partial<MachineRoutes> {
  identity: NodeIdentity;
  log: Log;
  signal: AbortSignal;
  /** DNS resolver; the system's by default. */
  resolver?: Resolver;
}

/**
 * Loads the keys of this node's cluster. A new node with a join token is first enrolled by a member. A new node without members to
 * join creates a cluster. If a new node has members to join but no join token, throws an Error that names the command to create
 * one. Also throws if a new node has a join token but no members to join.
 *
 * With `insecure`, or on loopback, a node that has neither keys nor a join token runs without keys. A node that has keys always uses them.
 */
export async function openKeys(config: AgentConfig, options: NodeKeysOptions): Promise<NodeKeys> {
  const { cluster, dataDir, insecure } = config;
  const isLocal = isLoopback(cluster.bind.host);
  const loadRing = () => gossipKeys({ dataDir, given: cluster.key, insecure, isLocal });
  const secrets = await ClusterSecrets.open(dataDir);
  if (secrets.exist) {
    // Prefer the stored gossip keys to the key from the command line. The cluster may have rotated its key
    // since the command line was written.
    const given = await hasGossipKeys(dataDir) ? undefined : cluster.key;
    const ring = await gossipKeys({ dataDir, given, insecure: false, isLocal: false });
    return { ring, secrets };
  }
  if (cluster.joinToken === undefined && (insecure || isLocal)) return { ring: await loadRing() };
  if (cluster.joinToken !== undefined) {
    if (cluster.joins.length === 0) throw new Error(TOKEN_WITHOUT_ADDRESS);
    const enrolment = await askMembers(config, options);
    const proven = lastingAddress(enrolment.ownHost!, readMachineNetwork(config.entry?.addresses));
    if (isAutomatic(cluster) && proven !== undefined) await rememberAddress(dataDir, proven);
    for (const reason of enrolment.warnings) options.log.warn("a port of this node is closed", { reason });
    options.log.info("became a member of the cluster", { enrolledBy: enrolment.nodeId });
    const ring = { keys: enrolment.keys.gossipKeys, file: `${dataDir}/${KEYRING_FILE}`, isNew: false };
    return { ring, secrets, enrolment };
  }
  if (cluster.joins.length > 0) {
    throw new Error(
      `Cannot join "${cluster.joins[0]}": this node is not a member yet; ` +
        `run "hypercore node join-token create" on a member, and start this agent with the line it prints, ` +
        `or with the token in ${JOIN_TOKEN_VARIABLE}; ` +
        "--insecure joins a cluster without keys",
    );
  }
  await secrets.replace({ version: 1n, secrets: [newSecret()] });
  return { ring: await loadRing(), secrets };
}

/**
 * Asks the members in turn until one enrols this node. Throws a refusal only after all were asked, because a
 * private address may lead to another cluster, or to a network in which this node's ports are blocked.
 */
async function askMembers(config: AgentConfig, options: NodeKeysOptions): Promise<Enrolment> {
  const { cluster: { joins, joinToken }, nodeName } = config;
  const { identity, log, signal, routes = [], wideRoutes = [], resolver = systemResolver() } = options;
  const request = {
    node: { id: identity.nodeId, name: nodeName },
    identity: new HandshakeIdentity({ identity, pins: new PinnedPeers(), nowMs: Date.now, onPinned() {} }),
    token: parseJoinToken(joinToken!),
    subnet: {
      pool: config.subnetPool,
      prefix: prefixOf(config.subnet ?? DEFAULT_SUBNET),
      routes: routes.slice(0, SENT_ROUTES),
      wideRoutes: wideRoutes.slice(0, SENT_WIDE_ROUTES),
    },
    addressesFor: (localHost: string) => joinerAddresses(config.cluster, localHost),
    recordsDigest: 0n,
    keysId: { version: 0n, digest: 0n },
    isMember: () => false,
    signal,
  };
  for (let retries = 0;; retries++) {
    const reasons: string[] = [];
    const refusals: Error[] = [];
    const failed = (address: string, error: unknown) => {
      signal.throwIfAborted();
      if (error instanceof NoSubnetError) throw error;
      if (error instanceof EnrolError || error instanceof JoinNetworkError) {
        refusals.push(new Error(`Cannot join "${address}": ${error.message}`, { cause: error }));
      }
      reasons.push(`${address}: ${reasonOf(error)}`);
      return [];
    };
    for (const address of joins) {
      const endpoints = await resolveEndpoints(address, { defaultPort: DEFAULT_PORT, resolver, signal })
        .catch((error) => failed(address, error));
      const hasChoice = retries === 0 && (joins.length > 1 || endpoints.length > 1);
      const connectTimeoutMs = hasChoice ? FIRST_CONNECT_MS : undefined;
      for (const { host, port } of endpoints) {
        try {
          return await requestEnrolment({ host, port }, { ...request, connectTimeoutMs });
        } catch (error) {
          failed(address, error);
        }
      }
    }
    // If several of the join addresses have refused this node, prefer to report a network error, such as a
    // closed port. Such an error comes from a member of the right cluster, whereas other refusals may come
    // from another cluster.
    if (refusals.length > 0) {
      throw refusals.find(({ cause }) => cause instanceof JoinNetworkError) ?? refusals[0];
    }
    log.warn("cannot join the cluster yet, retrying", { reasons });
    const delayMs = backoffMs(retries, { firstMs: FIRST_RETRY_MS, maxMs: LAST_RETRY_MS });
    await sleep(delayMs, signal);
  }
}

/** Returns the addresses of this node if it joins by a connection from the local IP address `localHost`. */
function joinerAddresses(cluster: ClusterConfig, localHost: string): JoinerAddresses {
  const { bind, advertise } = cluster;
  const network = readMachineNetwork();
  const host = isAutomatic(cluster)
    ? lastingAddress(localHost, network)?.address ?? new OwnAddress(network).address
    : bind.host;
  return {
    bind,
    announced: advertise ?? { ...bind, host },
    own: network.addresses.map(({ address }) => address),
  };
}
