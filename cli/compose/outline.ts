/**
 * Reads Compose files without converting their services. Commands such as `ps` need no more, and start faster
 * without the rest of the reader (mod.ts).
 */

import { UsageError } from "../exit.ts";
import { serviceNameOf } from "../parse/values.ts";
import { ModelReader } from "./model/mod.ts";
import { findProjectFiles, nameOfDirectory } from "./model/project_files.ts";
import type { Variables } from "./model/variables.ts";
import { Notes } from "./notes.ts";
import { composeNameOf, normalizedName, parseProjectName } from "./project_name.ts";
import type { ComposeApplication, ComposeInput, ProjectOutline } from "./types.ts";
import { entriesOf, entryOf, invalid, parsedBy, plain, textsOf, type Value } from "./value.ts";

/** Keys at the root of a Compose file. */
export const ROOT_KEYS = [
  "version",
  "name",
  "include",
  "services",
  "networks",
  "volumes",
  "secrets",
  "configs",
];

/**
 * Reads only the project and service names from the Compose files, including services of inactive profiles.
 * Throws {@linkcode UsageError} with file, line, column and key at the first error.
 */
export function readOutline(input: ComposeInput): ProjectOutline {
  const { model, name, composeName, isNamedByFiles, isNamedByUser, reaches, variables } = readModel(input);
  const sections = [...entriesOf(entryOf(model, "services"))];
  const services = new Map<string, string>();
  for (const [key, section] of sections) {
    const container = entryOf(section, "container_name");
    if (container !== undefined) services.set(String(plain(container)), serviceNameOf(key));
  }
  for (const [key] of sections) {
    for (const each of [key, serviceNameOf(key)]) services.set(each, serviceNameOf(key));
  }
  return {
    name,
    composeName,
    isNamedByUser,
    services,
    keys: new Map(sections.map(([key]) => [serviceNameOf(key), key])),
    activeServices: sections.filter(([, section]) => isActive(section, activeProfiles(input, variables))).map(
      ([key]) => serviceNameOf(key),
    ),
    sharesNetworks: [
      ...entriesOf(entryOf(model, "networks")).values(),
      ...sections.map(([, section]) => section),
    ]
      .some((each) => ["name", "external", "network_mode"].some((key) => entryOf(each, key) !== undefined)),
    orphans: orphanSetting(variables),
    folder: reaches.folder,
    namingDirectory: isNamedByFiles ? reaches.folder : undefined,
  };
}

/** Finds and merges the Compose files. */
export function readModel(input: ComposeInput) {
  const { files, folder, variables, reaches, defaultName } = findProjectFiles(input);
  const given = input.projectName ?? variables.setting("COMPOSE_PROJECT_NAME");
  const read = (name: string) => {
    const notes = new Notes();
    const all = variables.withProjectName(name);
    return {
      model: new ModelReader({ cwd: input.cwd, notes, reaches }).read({ files, folder, variables: all }),
      notes,
      variables: all,
    };
  };
  const expected = given || nameOfDirectory(folder);
  let result = read(expected);
  const own = entryOf(result.model, "name");
  const composeName = given || own === undefined
    ? (!given && expected) || parsedName(expected)
    : parsedBy(own, (text) => composeNameOf(text) || parseProjectName(text));
  const { name = normalizedName(composeName), variable = composeName } = input.kept ?? {};
  // Read the Compose files again if the project's final name differs from the expected one, because they may
  // refer to COMPOSE_PROJECT_NAME.
  if (variable !== expected) result = read(variable);
  for (const [key, value] of result.model.entries) {
    if (!ROOT_KEYS.includes(key)) {
      throw invalid(value, "there is no such key in Compose, or it is not supported");
    }
  }
  const isNamedByUser = Boolean(input.projectName ?? input.environment.COMPOSE_PROJECT_NAME);
  const isNamedByFiles = !isNamedByUser && normalizedName(composeName) !== normalizedName(defaultName);
  return { ...result, name, composeName, variable, files, folder, reaches, isNamedByFiles, isNamedByUser };
}

function parsedName(text: string): string {
  try {
    return parseProjectName(text);
  } catch (error) {
    throw new UsageError(`${(error as Error).message}; give one with -p`, { cause: error });
  }
}

/** Reports whether a service has no profile, or an active one. */
export function isActive(section: Value, profiles: readonly string[]): boolean {
  const value = entryOf(section, "profiles");
  const own = value === undefined ? [] : textsOf(value);
  return own.length === 0 || profiles.includes("*") || own.some((profile) => profiles.includes(profile));
}

/** Returns the profiles of `--profile`, or else those of COMPOSE_PROFILES. */
export function activeProfiles({ profiles }: ComposeInput, variables: Variables): readonly string[] {
  if (profiles.length > 0) return profiles;
  return (variables.setting("COMPOSE_PROFILES") ?? "").split(",").map((profile) => profile.trim());
}

/** Returns what the variables say to do with deployed services that the files no longer define. */
export function orphanSetting(variables: Variables): ComposeApplication["orphans"] {
  const isSet = (name: `COMPOSE_${string}`) => /^(1|t|true|y)$/i.test(variables.setting(name) ?? "");
  if (isSet("COMPOSE_IGNORE_ORPHANS")) return "ignore";
  if (isSet("COMPOSE_REMOVE_ORPHANS")) return "remove";
}
