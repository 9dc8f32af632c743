/**
 * Shows managed directories by their paths in messages, because users never chose the names of the volumes
 * behind them.
 */

/** The paths of managed directories, by the names of their volumes. */
export type DirectoryPaths = Readonly<Record<string, string>>;

/** Matches the volume name of a managed directory, and captures the application's name. */
export const MANAGED_VOLUME: RegExp = /(?<![\w.-])([a-z0-9-]+)\.[\w.-]+--node/g;

/**
 * Matches a word in a message that may be a volume name, which can then be replaced by a managed directory's
 * path. Excludes parts of paths, and a period that ends a sentence. Also excludes the argument of `volume
 * remove`: given a path, that command may only detach the directory instead of deleting the volume.
 */
const WORD = /(?<![\w./-]|volume remove )[\w.-]*\w(?::(?=\/))?/g;

/**
 * Replaces the volume names of managed directories in a text by their paths, and `VOLUME:/file` by the path
 * of that file. A volume that only preserves old data of such a directory keeps its name, because it is not
 * mounted at any path.
 */
export function withDirectoryPaths(text: string, paths: DirectoryPaths): string {
  return text.replace(WORD, (word) => {
    const name = word.replace(/:$/, "");
    return Object.hasOwn(paths, name) ? paths[name] : word;
  });
}
