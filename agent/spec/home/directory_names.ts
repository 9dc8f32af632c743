/** Shows managed directories by their paths, because their owner has never chosen the names of their volumes. */

/** The paths of managed directories, by the names of their volumes. */
export type DirectoryPaths = Readonly<Record<string, string>>;

/**
 * A word that may be a volume's name. It is no part of a path, and does not include the period at the end of a sentence.
 * The argument of `volume remove` stays,
 * because with a path that command may only release the path.
 */
const WORD = /(?<![\w./-]|volume remove )[\w.-]*\w(?::(?=\/))?/g;

/**
 * Replaces the volume names of managed directories in a text by their paths, and `VOLUME:/file` by the path of that file. A copy that
 * was set aside keeps its name, because no path leads to it.
 */
export function withDirectoryPaths(text: string, paths: DirectoryPaths): string {
  return text.replace(WORD, (word) => {
    const name = word.replace(/:$/, "");
    return Object.hasOwn(paths, name) ? paths[name] : word;
  });
}
