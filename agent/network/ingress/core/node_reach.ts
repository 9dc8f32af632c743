import type { Candidate } from "./election.ts";
import { MAX_UNREACHED, REACH_MISSES, REACH_MS } from "./limits.ts";

/** What a node knows about the tunnel paths to other nodes, which are identified by node id. */
export interface PathView {
  /** Returns the other members that have neither failed nor left, in a stable order. */
  members(): readonly { id: string; readonly workloads: number }[];
  /** Reports whether the last tunnel probe to a node went unanswered. */
  isSilent(id: string): boolean;
  /** Whether this node owns a floating address. */
  isHolder: boolean;
  /** The other nodes that own a floating address. */
  holders: readonly Candidate[];
}

/**
 * A state machine without I/O that finds the nodes with workloads that this node cannot reach through the
 * tunnel. The result is used to rank the candidates for a floating IP address.
 *
 * The tunnel's own probes are too rare for this purpose. The owner of a floating address therefore probes the
 * nodes in turn, one per round. The other nodes do so only while the owner reports an unreachable node. The
 * number of probes does not grow with the cluster.
 */
export class NodeReach {
  /** For each node id, the number of consecutive reachability probes that the node has not answered. */
  #misses = new Map<string, number>();
  #dueMs = -Infinity;
  #turn = 0;

  /** Ids of the nodes that count as unreachable, at most {@linkcode MAX_UNREACHED}. */
  get unreached(): string[] {
    return [...this.#misses].flatMap(([id, misses]) => misses >= REACH_MISSES ? id : []);
  }

  /**
   * Returns the ids of the nodes whose reachability must be probed now. The list is empty unless {@linkcode
   * REACH_MS} has passed since the last round of probes. `nowMs` is on a monotonic clock.
   */
  tick(nowMs: number, view: PathView): string[] {
    if (nowMs < this.#dueMs) return [];
    this.#dueMs = nowMs + REACH_MS;
    const members = view.members();
    // Only a limited number of unresponsive nodes are probed, so put those that have missed the most probes
    // first. Otherwise newly unresponsive nodes could push them off the list, which would reset their counts
    // of missed probes.
    const silent = members.filter((each) => view.isSilent(each.id) && each.workloads > 0).map(({ id }) => id)
      .sort((a, b) => (this.#misses.get(b) ?? 0) - (this.#misses.get(a) ?? 0)).slice(0, MAX_UNREACHED);
    this.#misses = new Map(silent.map((id) => [id, (this.#misses.get(id) ?? 0) + 1]));
    // If an ingress node reports that it cannot reach some nodes, probe those nodes. Also probe the ingress
    // node itself, because this node may be one of those that it cannot reach.
    const doubted = view.holders.flatMap(({ id, unreached }) => unreached ? [id, ...unreached] : []);
    const next = view.isHolder || doubted.length > 0 ? this.#nextInTurn(members) : [];
    return [...new Set([...silent, ...doubted, ...next])];
  }

  #nextInTurn(members: ReturnType<PathView["members"]>): string[] {
    for (let tries = 0; tries < members.length; tries++) {
      const { id, workloads } = members[this.#turn++ % members.length];
      if (workloads > 0) return [id];
    }
    return [];
  }
}
