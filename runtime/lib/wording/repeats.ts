/**
 * Wording for what is true of many subjects, so that a screen says it once. Also runs in browsers.
 *
 * @module
 */

/** Maximum number of names in a message; the others are only counted. */
const MAX_NAMES = 3;
/** Number of like statements from which they become one. Two are still easier to read apart. */
export const MIN_MERGED = 3;

/** Formats the first few of some names: `a, b, c and 7 more`. */
export function someOf(names: Iterable<string>): string {
  const all = [...new Set(names)].sort();
  const more = all.length - MAX_NAMES;
  return all.slice(0, MAX_NAMES).join(", ") + (more > 0 ? ` and ${more} more` : "");
}

/** Groups the items that have the same key, in the order of their first ones. Fewer than {@linkcode MIN_MERGED} stay alone. */
export function likeGroups<T>(items: readonly T[], keyOf: (item: T) => string): T[][] {
  const keys = items.map(keyOf);
  const groups = Map.groupBy(items.keys(), (at) => keys[at]);
  return items.flatMap((item, at) => {
    const group = groups.get(keys[at])!;
    return group.length < MIN_MERGED ? [[item]] : group[0] === at ? [group.map((each) => items[each])] : [];
  });
}

/** Returns a text with `NAME` in place of each mention of its subject. */
export function withoutSubject(text: string, subject: string): string {
  return text.replace(
    /[^\s"]+/g,
    (word) => word.replace(/[,;:.]$/, "") === subject ? word.replace(subject, "NAME") : word,
  );
}

/** Returns a reason without the names of volumes, in which alone the effects of one cause differ. */
export function withoutVolumes(reason: string): string {
  return reason.replace(/\bvolume (?:"[^"]+"|\S+(?= (?:has|requires)\b)|(?<=of volume )\S+$)/g, "a volume");
}

/** Merges the sentences that differ only in their first word, the subject: `each of "a", "b", "c" and 2 more is down`. */
export function mergeSentences(sentences: readonly string[]): string[] {
  const parts = sentences.map((text) => ({ text, subject: text.split(" ", 1)[0] }));
  const restOf = ({ text, subject }: typeof parts[number]) => withoutVolumes(text.slice(subject.length));
  return likeGroups(parts, restOf).map((group) =>
    group.length === 1
      ? group[0].text
      : `each of ${someOf(group.map(({ subject }) => subject))}${restOf(group[0])}`
  );
}
