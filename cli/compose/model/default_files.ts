import { dirname, relative, resolve } from "node:path";
import { statOf } from "../local_files.ts";

/** Default names of a Compose file, in order of preference. */
export const FILE_NAMES = ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
/** Path that stands for no variable file, where `.env` would be the default. */
export const NO_VARIABLE_FILE = "/dev/null";
const OVERRIDE_NAMES = [
  "compose.override.yml",
  "compose.override.yaml",
  "docker-compose.override.yml",
  "docker-compose.override.yaml",
];

/** Returns the default Compose file and its override file. Searches the working directory first, then its parent directories. */
export function defaultFiles(cwd: string): string[] {
  for (let directory = cwd;; directory = dirname(directory)) {
    const file = existing(directory, FILE_NAMES);
    if (file !== undefined) {
      return [file, existing(directory, OVERRIDE_NAMES) ?? []].flat().map((path) => relative(cwd, path));
    }
    if (directory === dirname(directory)) return [];
  }
}

/** Returns the path of the first file in `names` that exists in the directory. */
export function existing(directory: string, names: readonly string[]): string | undefined {
  return names.map((name) => resolve(directory, name)).find((path) => statOf(path)?.isFile);
}
