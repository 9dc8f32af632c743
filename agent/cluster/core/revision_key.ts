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

/**
 * Returns the key of a partial revision, which has only those updated services that keep running after a
 * rollout has failed. The key has the same number as the full revision. `digest` distinguishes different
 * partial revisions with that number.
 */
export function partialKey(revision: string, digest: string): string {
  return revisionKey(numberOf(revision), `part${digest}`);
}

/**
 * Returns whether a revision key belongs to a partial revision, which is the part of a revision that remains
 * after its rollout has failed. See {@linkcode partialKey}.
 */
export function isPartial(key: string): boolean {
  return key.includes("-part");
}
