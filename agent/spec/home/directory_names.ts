/**
 * Shows managed directories by their paths in messages, because users never chose the names of the volumes
 * behind them.
 */

/** The paths of managed directories, by the names of their volumes. */
export type DirectoryPaths = Readonly<Record<string, string>>;

/**
 * Matches a word that may be a volume name. Excludes parts of paths, and a period that ends a sentence. Also
 * excludes the argument of `volume remove`, because given a path, that command may only release the path.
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
