/**
 * Returns the key of a revision, "NUMBER-RANDOM". `random` distinguishes revisions that got the same number on both sides of a
 * partition.
 */
export function revisionKey(number: number, random: string): string {
  return `${number}-${random}`;
}

/** Returns the number of a revision from its key; 0 if the key is empty. */
export function numberOf(key: string): number {
  return Number(/^(\d{1,15})-/.exec(key)?.[1] ?? 0);
}
