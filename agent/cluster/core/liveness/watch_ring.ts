import { compareTexts } from "../../../../runtime/lib/text.ts";
import { WATCHERS } from "../limits.ts";
import type { NodeView, StateTable } from "../state_table.ts";

/**
 * Decides which nodes monitor each other's heartbeats. The nodes form a ring ordered by their random ids, and
 * each node is watched by the next {@linkcode WATCHERS} live nodes. Nodes need not agree on the ring, because
 * a watcher that gets no heartbeat asks for one.
 */
export class WatchRing {
  readonly #selfId: string;
  readonly #table: StateTable;
  #sorted: NodeView[] | undefined;

  constructor({ selfId, table }: { selfId: string; table: StateTable }) {
    this.#selfId = selfId;
    this.#table = table;
  }

  /**
   * All other nodes in ring order, reachable or not. The first is the local node's successor, and the last is
   * its predecessor.
   */
  get others(): readonly NodeView[] {
    return this.#sorted ??= this.#sort();
  }

  /**
   * Discards the cached order of the nodes. Must be called after nodes were added or removed, or have changed
   * their kind.
   */
  changed(): void {
    this.#sorted = undefined;
  }

  /** Returns the nodes that monitor the local node's heartbeats. */
  watchers(): NodeView[] {
    return this.others.values().filter(({ life }) => life === "live").take(WATCHERS).toArray();
  }

  /**
   * Yields the nodes that precede the local node in the ring of node ids, the nearest first. Skips nodes that
   * have failed or left.
   */
  *predecessors(): Generator<NodeView> {
    const { others } = this;
    for (let i = others.length - 1; i >= 0; i--) if (others[i].member.status === "alive") yield others[i];
  }

  #sort(): NodeView[] {
    const ring = this.#table.nodes.values().filter(({ kind }) => kind === "hypercore").toArray();
    ring.sort((a, b) => compareTexts(a.id, b.id));
    const next = Math.max(0, ring.findIndex(({ id }) => id > this.#selfId));
    return [...ring.slice(next), ...ring.slice(0, next)];
  }
}
