import type { EventSubject } from "./event_subjects.ts";

/** Configuration of a Serf node. The defaults are those of the Serf library; see {@linkcode DEFAULT_SERF_CONFIG}. */
export interface SerfConfig {
  /** Timeout for broadcasting a leave or forced leave, in milliseconds. */
  broadcastTimeoutMs: number;
  /** Delay between a node's leave message and its shutdown, in milliseconds. The message spreads during this time. */
  leavePropagateDelayMs: number;
  /**
   * Number of recent Lamport times whose user events are stored, for deduplication and for the exchanges of
   * full state between nodes (push/pull). Events with older times are dropped.
   */
  eventBuffer: number;
  /** Number of recent Lamport times whose queries are stored, for deduplication. Queries with older times are dropped. */
  queryBuffer: number;
  reapIntervalMs: number;
  recentIntentTimeoutMs: number;
  reconnectIntervalMs: number;
  /**
   * Time after which a failed member is removed from the member list, in milliseconds. The member's address
   * is still kept for reconnects (see `rememberedPeers`).
   */
  reconnectTimeoutMs: number;
  /** Time after which a member that left is removed from the member list, in milliseconds. */
  tombstoneTimeoutMs: number;
  /** Maximum number of removed members whose addresses are kept for reconnect attempts. */
  rememberedPeers: number;
  /** Maximum number of broadcasts in each queue. Beyond it, the most transmitted one is dropped. */
  maxQueueDepth: number;
  queueCheckIntervalMs: number;
  queryTimeoutMult: number;
  queryResponseSizeLimit: number;
  querySizeLimit: number;
  /** Maximum size of an encoded user event, in bytes; at most 9216. */
  userEventSizeLimit: number;
  /**
   * Whether to start name conflict resolution, a vote of the members, when another node claims this node's name. If this node
   * loses, it must stop.
   */
  nameConflictResolution: boolean;
  coordinates: boolean;
  /**
   * Returns the subject of a user event. In the broadcast queue, a newer event replaces an older one with the same
   * subject.
   */
  eventSubject?: EventSubject;
  /**
   * Names of user events that are left out when two nodes exchange their full states (push/pull), because the
   * application recovers from the loss of these events by itself.
   */
  transientEvents?: readonly string[];
  /**
   * Names of user events and queries that the sender sends to every member directly, unless the cluster is
   * very small or very large. Periodic gossip then only makes up for lost packets. All members must list the
   * same names.
   */
  sentToAll?: readonly string[];
}

/** Default configuration, with the values of the Serf library. */
export const DEFAULT_SERF_CONFIG: SerfConfig = {
  broadcastTimeoutMs: 5_000,
  leavePropagateDelayMs: 1_000,
  eventBuffer: 512,
  queryBuffer: 512,
  reapIntervalMs: 15_000,
  recentIntentTimeoutMs: 5 * 60_000,
  reconnectIntervalMs: 30_000,
  reconnectTimeoutMs: 24 * 3_600_000,
  tombstoneTimeoutMs: 24 * 3_600_000,
  rememberedPeers: 1_024,
  maxQueueDepth: 4_096,
  queueCheckIntervalMs: 30_000,
  queryTimeoutMult: 16,
  queryResponseSizeLimit: 1_024,
  querySizeLimit: 1_024,
  userEventSizeLimit: 512,
  nameConflictResolution: true,
  coordinates: true,
};

/** Upper bound of {@linkcode SerfConfig.userEventSizeLimit}. */
export const USER_EVENT_CEILING_BYTES = 9_216;
