import { basename, dirname, relative, resolve } from "node:path";
import type { LineError } from "../../../runtime/lib/text_files/decode.ts";
import { UsageError } from "../../exit.ts";
import { printable } from "../../output/mod.ts";
import { type Lookup, parseVariableFile, Variables } from "./variables.ts";
import { defaultFiles, FILE_NAMES, NO_VARIABLE_FILE } from "./default_files.ts";
import { managedDirectories } from "../managed_directories.ts";
import { isLink } from "../../../runtime/trees/resolved_paths.ts";
import { statOf } from "../local_files.ts";
import { AccessCollector } from "../external_access.ts";
import { composeNameOf, normalizedName } from "../project_name.ts";
import type { ComposeInput } from "../types.ts";

/** The Compose files of an application, with the project directory and variables. */
export interface ProjectFiles {
  files: readonly string[];
  /** Absolute path of the project directory, against which relative paths are resolved. */
  folder: string;
  /** Variables from `.env` or the files of `--env-file`, overridden by the environment of this process. */
  variables: Variables;
  reaches: AccessCollector;
  /**
   * Project name derived from the directory that the user selected. Variable files can change the project
   * directory, but not this name.
   */
  defaultName: string;
}

/** Finds the Compose files, and reads the variable files. */
export function findProjectFiles(
  { files, envFiles, environment, home, projectDirectory, cwd, contents }: ComposeInput,
): ProjectFiles {
  if (projectDirectory && !statOf(projectDirectory)?.isDirectory) {
    throw new UsageError(`--project-directory: there is no directory "${printable(projectDirectory)}"`);
  }
  const start = projectDirectory || cwd;
  const found = files.length > 0
    ? files
    : defaultFiles(start).map((path) => relative(cwd, resolve(start, path)));
  const directoryOf = (paths: readonly string[]) =>
    projectDirectory || paths.length === 0 ? start : dirname(resolve(cwd, paths[0]));
  const listedBy = (lookup: (name: `COMPOSE_${string}`) => string | undefined) => {
    const listed = files.length === 0 && lookup("COMPOSE_FILE");
    if (!listed) return undefined;
    return listed.split(lookup("COMPOSE_PATH_SEPARATOR") || ":")
      .map((path) => relative(cwd, resolve(directoryOf(found), path)));
  };
  const listedByUser = listedBy((name) => environment[name]);
  const chosen = listedByUser ?? found;
  const reaches = new AccessCollector(directoryOf(chosen), {
    home: environment.HOME || undefined,
    managed: managedDirectories(),
    contents,
  });
  // If the Compose file was found in a parent directory, also record the Compose file's path in the starting
  // directory as an input of the deployment. Anyone who can delete a file at that path can change which
  // Compose file is used.
  if (files.length === 0 && directoryOf(found) !== start) reaches.source(resolve(start, FILE_NAMES[0]));
  const withFiles = (before: Variables, paths: readonly string[]) =>
    readVariables(paths.map((path) => ({ path: resolve(cwd, path), shown: path })), before, reaches);
  const withDefaultFile = (before: Variables, directory: string) => {
    if (envFiles.length > 0) return before;
    const path = resolve(directory, ".env");
    // If `.env` is a symbolic link, record it as an input of the deployment. Whoever can delete the link's
    // target can reset the variables to their defaults.
    if (isLink(path)) reaches.source(path);
    return withFiles(before, statOf(path)?.isFile ? [relative(cwd, reaches.file(path, ".env"))] : []);
  };
  const given = envFiles.filter((path) => path !== NO_VARIABLE_FILE);
  for (const path of given) reaches.chosenFile(resolve(cwd, path), "--env-file");
  const values = new Map(Object.entries({ ...environment, ...home && { HOME: home } }));
  const ofUser = withFiles(new Variables({ values, reaches, withheld: new Set() }), given);
  const variables = withDefaultFile(ofUser, directoryOf(found));
  const listedByFile = listedByUser === undefined ? listedBy((name) => variables.setting(name)) : undefined;
  for (const path of listedByFile ?? chosen) {
    if (listedByFile === undefined) reaches.chosenFile(resolve(cwd, path), path);
    else reaches.file(resolve(cwd, path), "COMPOSE_FILE");
  }
  const all = listedByFile ?? chosen;
  if (all.length === 0) {
    throw new UsageError(
      `Cannot find a Compose file: there is no ${FILE_NAMES[0]} in "${printable(start)}"; give one with -f`,
    );
  }
  return {
    files: all,
    folder: directoryOf(all),
    // As in Compose, the `.env` beside the file that COMPOSE_FILE names sets the variables that are still unset.
    variables: directoryOf(all) === directoryOf(found)
      ? variables
      : withDefaultFile(variables, directoryOf(all)),
    reaches,
    defaultName: nameOfDirectory(directoryOf(chosen)),
  };
}

/**
 * Reads variable files. Later files override earlier ones, and the variables in `before` override all files. Returns the variables
 * of the files and of `before`.
 */
export function readVariables(
  paths: readonly { path: string; shown: string }[],
  before: Variables,
  reaches: AccessCollector,
): Variables {
  const variables = new Map<string, string>();
  for (const { path, shown } of paths) {
    const text = reaches.readText(path, shown);
    try {
      const lookup: Lookup = (name) => before.get(name, shown) ?? variables.get(name);
      for (const [name, value] of parseVariableFile(text, lookup)) variables.set(name, value);
    } catch (error) {
      throw new UsageError((error as LineError).messageIn(printable(shown)), { cause: error });
    }
  }
  return before.withDefaults(variables);
}

/**
 * Returns the name that Compose gives the project in a directory. For a managed directory whose name does not lead to the
 * application that owns it, returns the name of that application.
 */
export function nameOfDirectory(directory: string): string {
  const name = composeNameOf(basename(directory));
  const owner = managedDirectories().find(({ path }) => path === directory)?.application;
  return owner === undefined || owner === normalizedName(name) ? name : owner;
}
