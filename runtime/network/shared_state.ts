import type { KeyedLock, SharedLock } from "../lib/locks.ts";
import type { Isolation } from "./isolation.ts";
import type { VethLinks } from "./links.ts";
import type { NetnsDriver } from "./netns.ts";
import type { NetworkRecords } from "./records.ts";
import type { Subnet } from "./subnet.ts";
import type { TrafficCounters } from "./traffic.ts";

/** What the host's network and the containers' attachments both read and change. */
export interface SharedState {
  /**
   * The containers' subnet. This object is shared with all components that write rules, so that they see
   * added subnets.
   */
  readonly subnet: Subnet;
  readonly records: NetworkRecords;
  readonly netns: NetnsDriver;
  readonly links: VethLinks;
  readonly isolation: Isolation;
  readonly traffic: TrafficCounters;
  /** Locks of the containers' networks, by container id. */
  readonly containerLocks: KeyedLock;
  /**
   * Lock of the nft table that isolates the containers. Changes for individual containers take it in shared
   * mode.
   */
  readonly tableLock: SharedLock;
}
