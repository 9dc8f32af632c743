import { elementAt } from "../../runtime/lib/elements.ts";
import type { AliveRecord } from "../codec/alive_cache.ts";
import type { Tags } from "../codec/tags.ts";
import { Node } from "../memberlist/node.ts";

/** Status of a member, with the numbers of Serf's protocol. */
export const MemberStatus = { none: 0, alive: 1, leaving: 2, left: 3, failed: 4 } as const;
/** Status of a member in Serf, such as alive or failed; a value of {@linkcode MemberStatus}. */
export type MemberStatus = typeof MemberStatus[keyof typeof MemberStatus];

/**
 * Node in Serf's member list: memberlist's record with Serf's status. The status is `none` before the node joins and after it has
 * been removed.
 */
export class Member extends Node {
  status: MemberStatus = MemberStatus.none;
  statusLTime = 0;
  /** Time at which the member left or failed; 0 while alive. */
  goneMs = 0;

  constructor(aliveRecord: AliveRecord, nowMs: number) {
    super(aliveRecord, nowMs);
  }

  get tags(): Tags {
    return this.aliveRecord.tags;
  }

  /** Returns a copy of this member's data, for users of the gossip library. */
  snapshot(): MemberInfo {
    const { aliveRecord } = this;
    return {
      name: aliveRecord.node,
      host: aliveRecord.endpoint.host,
      port: aliveRecord.endpoint.port,
      tags: aliveRecord.tags,
      status: elementAt(STATUS_NAMES, this.status),
      incarnation: this.incarnation,
      versions: aliveRecord.versions,
    };
  }
}

/** A read-only copy of a member's data, as Serf hands it to the code that uses it. */
export interface MemberInfo {
  readonly name: string;
  /** IP address as text. */
  readonly host: string;
  readonly port: number;
  readonly tags: Tags;
  readonly status: MemberStatusName;
  readonly incarnation: number;
  /** Protocol versions (minimum, maximum, current) of memberlist, then of Serf. */
  readonly versions: readonly number[];
}

/** Status of a Serf member, as text. */
export type MemberStatusName = "none" | "alive" | "leaving" | "left" | "failed";
const STATUS_NAMES: readonly MemberStatusName[] = ["none", "alive", "leaving", "left", "failed"];
