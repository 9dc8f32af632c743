import type { Candidate } from "./election.ts";
import { MAX_UNREACHED, REACH_MISSES, REACH_MS } from "./limits.ts";

/** What a node knows of its paths through the tunnel. Nodes are ids. */
export interface PathView {
  /** Returns the other members that have neither failed nor left, in a steady order. */
  members(): readonly { id: string; readonly workloads: number }[];
  /** Reports whether the last probe of a node has had no answer. */
  isSilent(id: string): boolean;
  /** Whether this node holds a floating address. */
  isHolder: boolean;
  /** The other nodes that hold one. */
  holders: readonly Candidate[];
}

/**
 * Finds the nodes with workloads that this one does not reach, as a state machine without I/O. The tunnel probes each path rarely, so
 * a holder adds one probe per round, and the others join in while it misses a node. The number of probes does not grow with the cluster.
 */
export class NodeReach {
  /** Number of consecutive rounds in which a node was silent, by its id. */
  #misses = new Map<string, number>();
  #dueMs = -Infinity;
  #turn = 0;

  /** Ids of at most {@linkcode MAX_UNREACHED} nodes. */
  get unreached(): string[] {
    return [...this.#misses].flatMap(([id, misses]) => misses >= REACH_MISSES ? id : []);
  }

  /** Begins a round every {@linkcode REACH_MS} of a monotonic clock. Returns the ids of the nodes to probe now. */
  tick(nowMs: number, view: PathView): string[] {
    if (nowMs < this.#dueMs) return [];
    this.#dueMs = nowMs + REACH_MS;
    const members = view.members();
    // Those of the last round go first, so that further ones do not interrupt their count.
    const silent = members.filter((each) => view.isSilent(each.id) && each.workloads > 0).map(({ id }) => id)
      .sort((a, b) => (this.#misses.get(b) ?? 0) - (this.#misses.get(a) ?? 0)).slice(0, MAX_UNREACHED);
    this.#misses = new Map(silent.map((id) => [id, (this.#misses.get(id) ?? 0) + 1]));
    // The holder is probed too, because this node may be the one that it misses.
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
