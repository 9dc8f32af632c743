import { REPLACE_PLACE_MS } from "./limits.ts";

/** Why a node that is alone cannot back up its volumes, and the way out. */
export const NO_OTHER_NODE =
  `no other node can be reached; a single machine needs "hypercore offsite set TARGET"`;

/** A node that stores backups of a volume, as seen by the volume's node. */
export interface KnownPlace {
  nodeId: string;
  nodeName: string;
  /** Time at which the node became unreachable, in milliseconds since the epoch; absent if it is reachable. */
  unreachableSinceMs?: number;
  /** Time of the newest backup on the node, milliseconds since the epoch; zero if it has none. */
  newestMs: number;
}

/** Nodes for the next backup of a volume. */
export interface ChosenPlaces {
  /** Ids of the nodes that will store the backup. The node with the newest earlier backup comes first. */
  used: string[];
  /** Ids of other reachable nodes with backups. */
  surplus: string[];
}

/**
 * Chooses the nodes that store the next backup. Prefers nodes with earlier backups, because the new backup is incremental there. An
 * unreachable node is replaced only after {@linkcode REPLACE_PLACE_MS}, and a node without free disk space (`full`) immediately, if
 * another one is available. `others` are further candidates in order of preference. `isMirror` reports whether a node can become a
 * mirror of the first one; by default, every node can. Returns a reason if no node can be chosen.
 */
export function choosePlaces(
  { places, others, full = new Set(), isMirror = () => true, copies, nowMs }: {
    places: readonly KnownPlace[];
    others: readonly string[];
    full?: ReadonlySet<string>;
    isMirror?: (nodeId: string, first: string) => boolean;
    copies: number;
    nowMs: number;
  },
): ChosenPlaces | { reason: string } {
  const reachable = places.filter(({ unreachableSinceMs }) => unreachableSinceMs === undefined)
    .sort((a, b) => b.newestMs - a.newestMs).map(({ nodeId }) => nodeId);
  const awaited = places.filter(({ unreachableSinceMs }) => {
    return unreachableSinceMs !== undefined && nowMs - unreachableSinceMs < REPLACE_PLACE_MS;
  });
  const isFull = (id: string) => full.has(id);
  const isFree = (id: string) => !isFull(id);
  const unused = others.filter((id) => !places.some(({ nodeId }) => nodeId === id));
  const free = reachable.filter(isFree);
  const candidates = [...unused.filter(isFree), ...reachable.filter(isFull), ...unused.filter(isFull)];
  const [first] = [...free, ...candidates];
  const isUsable = (id: string) => id === first || isMirror(id, first);
  const kept = free.filter(isUsable).slice(0, copies);
  // A full node is replaced now, so no unreachable one is awaited in its place.
  const awaitedCopies = Math.min(awaited.length, Math.max(0, copies - reachable.length));
  const missing = Math.max(0, copies - kept.length - awaitedCopies);
  const used = [...kept, ...candidates.filter(isUsable).slice(0, missing)];
  if (used.length > 0) return { used, surplus: reachable.filter((id) => !used.includes(id)) };
  const names = awaited.map(({ nodeName }) => `"${nodeName}"`).join(" and ");
  return {
    reason: names === "" ? NO_OTHER_NODE : `its backups are on ${names}, which cannot be reached`,
  };
}
