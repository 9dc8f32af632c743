/**
 * Merges messages that say the same thing about many subjects, so that the output says it only once. Also
 * runs in browsers.
 *
 * @module
 */

/** Maximum number of names in a message; the others are only counted. */
const MAX_NAMES = 3;
/**
 * Minimum number of similar statements that are merged into one. Two statements are easier to read
 * separately.
 */
export const MIN_MERGED = 3;

/** Formats a list of names, abbreviated after the first few: `a, b, c and 7 more`. */
export function someOf(names: Iterable<string>): string {
  return firstOf([...new Set(names)].sort(), MAX_NAMES);
}

/** Like {@linkcode someOf}, but keeps the order and shows up to `limit` names. */
export function firstOf(names: readonly string[], limit: number): string {
  const more = names.length - limit;
  return names.slice(0, limit).join(", ") + (more > 0 ? ` and ${more} more` : "");
}

/**
 * Groups items by key, in order of first appearance. Groups with fewer than {@linkcode MIN_MERGED} items are
 * split into single items.
 */
export function groupSimilar<T>(items: readonly T[], keyOf: (item: T) => string): T[][] {
  const keys = items.map(keyOf);
  const groups = Map.groupBy(items.keys(), (at) => keys[at]);
  return items.flatMap((item, at) => {
    const group = groups.get(keys[at])!;
    return group.length < MIN_MERGED ? [[item]] : group[0] === at ? [group.map((each) => items[each])] : [];
  });
}

/**
 * Replaces each mention of `subject` in a text with `NAME`, so that texts about different subjects can be
 * compared.
 */
export function withoutSubject(text: string, subject: string): string {
  return text.replace(
    /[^\s"]+/g,
    (word) => word.replace(/[,;:.]$/, "") === subject ? word.replace(subject, "NAME") : word,
  );
}

/** Mentions a volume without quotation marks, in a way that {@linkcode withoutVolumes} can replace. */
export function volumeText(name: string): string {
  return `volume ${name}`;
}

/** Returns the names that a text has in quotation marks. */
export function quotedNames(text: string): string[] {
  return text.match(/(?<=")[\w.-]+(?=")/g) ?? [];
}

/**
 * Replaces these volumes in a text, so that errors with the same cause on different volumes compare equal. Finds a
 * name in quotation marks, or as {@linkcode volumeText} writes it.
 */
export function withoutVolumes(text: string, names: readonly string[]): string {
  return names.filter((name) => text.includes(name)).reduce((rest, name) => {
    const bare = new RegExp(`${RegExp.escape(volumeText(name))}(?![^\\s,;:)])`, "g");
    const quoted = `"${name}"`;
    return rest.replace(bare, "a volume").replaceAll(volumeText(quoted), "a volume").replaceAll(
      quoted,
      '"…"',
    );
  }, text);
}

/**
 * Merges the sentences that differ only in their first word, the subject: `each of "a", "b", "c" and 2 more is down`.
 * Puts `prefix` before each sentence that stays single. Sentences may also differ in the names of `volumes`.
 */
export function mergeSentences(
  sentences: readonly string[],
  { prefix = "", volumes = [] }: { prefix?: string; volumes?: readonly string[] } = {},
): string[] {
  const parts = sentences.map((text) => ({ text, subject: text.split(" ", 1)[0] }));
  const restOf = ({ text, subject }: typeof parts[number]) =>
    withoutVolumes(text.slice(subject.length), volumes);
  return groupSimilar(parts, restOf).map((group) =>
    group.length === 1
      ? prefix + group[0].text
      : `each of ${someOf(group.map(({ subject }) => subject))}${restOf(group[0])}`
  );
}
