import type { ClusterMember } from "../../agent/cluster/core/contract.ts";
import { TAG } from "../../agent/cluster/core/tags.ts";
import type { AliveRecord } from "../../gossip/codec/alive_cache.ts";
import { type Member, MemberStatus } from "../../gossip/serf/member.ts";
import type { Members } from "../../gossip/serf/members.ts";

const STATUS: { [status in MemberStatus]: ClusterMember["status"] } = {
  [MemberStatus.none]: "left",
  [MemberStatus.alive]: "alive",
  [MemberStatus.leaving]: "leaving",
  [MemberStatus.left]: "left",
  [MemberStatus.failed]: "failed",
};

/** An agent's member list, updated incrementally instead of being rebuilt from thousands of members. */
export class MemberList {
  readonly #all: SimMembers;
  #members: readonly ClusterMember[] = [];
  readonly #at = new Map<string, number>();
  readonly #changed = new Set<string>();

  constructor(all: SimMembers) {
    this.#all = all;
  }

  /** Marks members as changed. */
  changed(names: Iterable<string>): void {
    for (const name of names) this.#changed.add(name);
  }

  /** Returns all members as gossip reports them, each at a stable index. */
  from(members: Members): readonly ClusterMember[] {
    const next = this.#members.slice();
    let isSame = next.length > 0;
    for (const name of this.#changed) {
      const [at, member] = [this.#at.get(name), members.get(name)];
      if (at === undefined || member === undefined) isSame = false;
      else next[at] = this.#all.of(member);
    }
    this.#changed.clear();
    if (isSame) return this.#members = next;
    this.#at.clear();
    return this.#members = Array.from(members.values(), (member, i) => {
      this.#at.set(member.name, i);
      return this.#all.of(member);
    });
  }
}

/**
 * Converts gossip members for the cluster cores; cores with equal information about a member share one
 * object.
 */
export class SimMembers {
  readonly #known = new WeakMap<AliveRecord, Map<MemberStatus, ClusterMember>>();

  /** Returns a member in the form that cluster cores use. */
  of({ aliveRecord, status, tags, name, endpoint }: Member): ClusterMember {
    let known = this.#known.get(aliveRecord);
    if (known === undefined) this.#known.set(aliveRecord, known = new Map());
    let member = known.get(status);
    if (member === undefined) {
      member = {
        id: tags.get(TAG.id) ?? name,
        name,
        status: STATUS[status],
        address: { host: endpoint.host, port: endpoint.port },
        tags: Object.fromEntries(tags),
      };
      known.set(status, member);
    }
    return member;
  }
}
