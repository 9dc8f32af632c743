import { Buffer } from "node:buffer";

/** Line of a log, and to whom it is attributed. */
export interface PartyLine {
  party: string;
  /** Part of the party's lines. */
  group: string;
  text: string;
}

/**
 * Trims a log to `maxBytes` with max-min fairness. Each party keeps its newest lines up to an equal share, and space that a party
 * does not need is divided among the others. The groups of a party divide its share in the same way. A party or group with many
 * lines therefore takes no space that another needs for its share. The order of the lines is kept.
 */
export function fairShare<L extends PartyLine>(
  lines: readonly L[],
  maxBytes: number,
): { kept: L[]; removed: L[] } {
  const parties = [...Map.groupBy(lines, ({ party }) => party).values()];
  const partyShare = shareOf(parties.map(sizeOf), maxBytes);
  const kept = new Set<L>();
  for (const party of parties) {
    const groups = [...Map.groupBy(party, ({ group }) => group).values()];
    const share = shareOf(groups.map(sizeOf), partyShare);
    for (const group of groups) {
      let size = 0;
      for (const line of group.toReversed()) {
        size += sizeOf([line]);
        if (size > share) break;
        kept.add(line);
      }
    }
  }
  return { kept: lines.filter((line) => kept.has(line)), removed: lines.filter((line) => !kept.has(line)) };
}

/** Returns the size of lines in a file, bytes. */
export function sizeOf(lines: readonly PartyLine[]): number {
  return lines.reduce((sum, { text }) => sum + Buffer.byteLength(text) + 1, 0);
}

/** Returns the max-min fair share: the largest size per party at which the lines of all parties fit into `total`. */
function shareOf(sizes: number[], total: number): number {
  let rest = total;
  for (const [i, size] of sizes.toSorted((a, b) => a - b).entries()) {
    const share = rest / (sizes.length - i);
    if (size > share) return share;
    rest -= size;
  }
  return total;
}
