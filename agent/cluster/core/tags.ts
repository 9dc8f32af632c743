import { FORMATS } from "../../../runtime/lib/formats.ts";

/** Names of the agents' Serf tags. All members can read the values of the tags. */
export const TAG = {
  /**
   * Protocol version of the agent. Absent for nodes that run the upstream Go implementation and for stock
   * Serf agents.
   */
  protocol: "hc",
  /** Node id. */
  id: "id",
  /** SHA-256 of the node's TLS certificate, base64url without padding. */
  fingerprint: "fp",
  /** Port on which the node's proxy accepts requests that other nodes forward. */
  hopPort: "hp",
  /** "1" if the agent reschedules standalone workloads of failed nodes. All agents reschedule replicas of applications. */
  respawn: "respawn",
  /**
   * "1" if a certificate authority is configured on this agent itself. If one is configured for the cluster,
   * all agents order certificates.
   */
  certificates: "acme",
  /** "1" if the agent has a program that answers DNS challenges. */
  dnsChallenges: "acme-dns",
  /**
   * Tag with the id under which the node votes on the replicated state of volumes. The id belongs to the
   * node's store of votes.
   */
  voter: "vt",
  /** CPU architecture in OCI notation: "amd64", "arm64". */
  arch: "arch",
  /**
   * "1" while `node remove` is draining the node. Published only in the node's signed state, so that knowing
   * the gossip key is not enough to set it.
   */
  removing: "hc.removing",
  /**
   * The node's status in the elections for the ingress, as JSON. Published only in the node's signed state.
   */
  entry: "hc.entry",
  /**
   * Tag that says which workloads' logs the node stores; see `agent/operations/logs/log_tag.ts`. Published
   * only in the node's signed state.
   */
  logs: "hc.logs",
  /**
   * The failures in which the node may have lost writes that were not synced; see
   * `agent/storage/volumes/core/write_losses.ts`. Published only in the node's signed state.
   */
  writeLosses: "hc.losses",
  /**
   * The node's fault conditions, separated by commas; absent if there are none. Published only in the node's
   * signed state.
   */
  conditions: "hc.conditions",
  /**
   * Digests of the agent's flags that override cluster settings, as `NAME=DIGEST&…`; absent if there are
   * none. Published only in the node's signed state.
   */
  settings: "hc.settings",
  /**
   * The agent's {@linkcode FEATURE_LEVEL}; absent for release 0.4.0. Published only in the node's signed
   * state.
   */
  featureLevel: "hc.features",
  /**
   * Where other machines reach the node's API over TLS, as `PORT,HOST,CERTIFICATE_NAME`. An empty host stands
   * for the node's advertised address. Published only in the node's signed state.
   */
  api: "hc.api",
  /** Why the node cannot fill pools; see `problemTags`. Published only in the node's signed state. */
  pools: "hc.pools",
} as const;

/**
 * Rises with each release that adds a feature that all members must support before it can be used. Release
 * 0.6.0 announces 2.
 */
export const FEATURE_LEVEL = 3;

/** Protocol version that this agent announces in the tag {@linkcode TAG.protocol}. */
export const PROTOCOL_VERSION = String(FORMATS.protocol);

/** Names of Serf user events and queries. */
export const GOSSIP = {
  /**
   * Name of the gossip query that the upstream Go implementation sends. Both the query and its responses
   * contain a `ClusterMessage`.
   */
  query: "hypercore_query",
  /** State broadcast of the upstream Go implementation, which contains fragments of a `NodeStateResponse`. */
  stateBroadcast: "hypercore_state_broadcast",
  /**
   * Gossip event with the changes of a node's state since its previous version. The payload is a
   * `hypercore.v1.StateUpdate`.
   */
  stateDelta: "hypercore_state_delta",
  /**
   * A query for the log of a removed workload, by id or name. Every agent responds, with an empty payload if
   * it does not have the log.
   */
  findLog: "hypercore_find_log",
  /** A gossip message with which a node shows that it is alive. The payload is a `hypercore.v1.Heartbeat`. */
  heartbeat: "hypercore_heartbeat",
  /** A `hypercore.v1.Doubt`, which reports that a node's heartbeats are missing. */
  doubt: "hypercore_doubt",
  /**
   * Gossip message that carries a cluster record which a node has just written, encrypted so that only
   * members can read it. See `agent/cluster/records/record_sync.ts`.
   */
  record: "hypercore_record",
  /**
   * A cluster event that only one node has observed, encrypted for members; see
   * `agent/cluster/state/shared_events.ts`.
   */
  event: "hypercore_event",
} as const;

/**
 * User events that Serf's push/pull sync need not resend. Nodes find what they have missed by comparing
 * digests, at lower cost.
 */
export const TRANSIENT_EVENTS = [GOSSIP.stateDelta, GOSSIP.heartbeat, GOSSIP.doubt];

/**
 * Events that are sent directly to all members instead of being gossiped; see `SerfConfig.sentToAll`. A
 * deploy causes these events, and if one is lost, the comparison of digests reveals that. Heartbeats and
 * reports of missing heartbeats are still gossiped, because they must be relayed around a broken link
 * immediately.
 */
export const SENT_TO_ALL = [GOSSIP.stateDelta, GOSSIP.record];

/**
 * Returns whether a member runs the upstream Go implementation or is a stock Serf agent. Such members support
 * gossip queries, but not the calls between Hypercore agents.
 */
export function isForeign({ tags }: { tags: Readonly<Record<string, string>> }): boolean {
  return tags[TAG.protocol] === undefined;
}

/**
 * Returns whether a member's agent uses an incompatible protocol version. Such a member stays in gossip, but
 * its calls and states are rejected.
 */
export function isRefused({ tags }: { tags: Readonly<Record<string, string>> }): boolean {
  return !isForeign({ tags }) && tags[TAG.protocol] !== PROTOCOL_VERSION;
}

/** Returns the port on which a member's proxy accepts forwarded requests; undefined if it announces no valid one. */
export function hopPortOf({ tags }: { tags: Readonly<Record<string, string>> }): number | undefined {
  const port = Number(tags[TAG.hopPort]);
  return Number.isInteger(port) && port > 0 && port <= 65_535 ? port : undefined;
}

/**
 * Returns whether a node is being removed from the cluster. Such a node is handing over its volume copies,
 * votes and backups, and must not get new ones.
 */
export function isBeingRemoved(
  { header }: { header?: { tags?: Readonly<Record<string, string>> } },
): boolean {
  return header?.tags?.[TAG.removing] !== undefined;
}
