/** A fact with its two values; `absent` if one side does not have it. */
export interface Difference {
  service: string;
  fact: string;
  docker: string;
  hypercore: string;
}

/** A deliberate difference from Docker. */
interface KnownDifference {
  /** Words that `deploy` must print, and with which a row of the table in docs/compose.md begins. */
  note: string;
  covers(difference: Difference): boolean;
}

export const KNOWN_DIFFERENCES: readonly KnownDifference[] = [];
