import { Buffer } from "node:buffer";

/**
 * A log line, together with the party that caused it, such as a user. When the log is trimmed, its space is
 * divided fairly among the parties.
 */
export interface AttributedLine {
  party: string;
  /**
   * Category of this log line. When the log is trimmed, each party that causes lines, such as a user, gets a
   * fair share of the space. That share is divided fairly among the party's categories.
   */
  group: string;
  text: string;
}

/**
 * Trims a log to `maxBytes` with max-min fairness. Each party keeps its newest lines up to an equal share, and space that a party
 * does not need is divided among the others. The groups of a party divide its share in the same way. A party or group with many
 * lines therefore takes no space that another needs for its share. The order of the lines is kept.
 */
export function fairShare<L extends AttributedLine>(
  lines: readonly L[],
  maxBytes: number,
): { kept: L[]; removed: L[] } {
  const divide = (all: readonly L[], bytes: number, keyOf: (line: L) => string) =>
    fairShares([...Map.groupBy(all, keyOf).values()], bytes, sizeOf);
  const kept = new Set<L>();
  for (const [party, partyShare] of divide(lines, maxBytes, ({ party }) => party)) {
    for (const [group, share] of divide(party, partyShare, ({ group }) => group)) {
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

/** Returns the number of bytes that the lines occupy in a file. */
export function sizeOf(lines: readonly AttributedLine[]): number {
  return lines.reduce((sum, { text }) => sum + Buffer.byteLength(text) + 1, 0);
}

/**
 * Divides an integer amount among groups by max-min fairness. Returns each group with its share, which never
 * exceeds what the group needs.
 */
export function fairShares<Group>(
  groups: readonly Group[],
  amount: number,
  needOf: (group: Group) => number,
): [Group, number][] {
  const needs = groups.map((group) => ({ group, need: needOf(group) })).sort((a, b) => a.need - b.need);
  return needs.map(({ group, need }, index) => {
    const share = Math.min(need, Math.floor(amount / (needs.length - index)));
    amount -= share;
    return [group, share];
  });
}
