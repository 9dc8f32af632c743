/**
 * Resolves names relative to the Compose project in the working directory, so that commands accept plain
 * service names and need no application name. The resolved names are unambiguous: `APP`, `APP/SERVICE[.N]`,
 * or a workload's name. The Compose reader is loaded only if there is a project that a name could belong to.
 */

import { resolve } from "node:path";
import { commandLine } from "../../runtime/lib/wording/command_line.ts";
import { connectApi } from "../client/mod.ts";
import { defaultFiles, existing, NO_VARIABLE_FILE } from "../compose/model/default_files.ts";
import { composeNameOf, formerName, normalizedName } from "../compose/project_name.ts";
import type { ComposeInput, ProjectOutline } from "../compose/types.ts";
import { UsageError } from "../exit.ts";
import type { Io } from "../io.ts";
import type { ClientOptions, ProjectOptions } from "../options/mod.ts";
import { printable } from "../output/mod.ts";
import { isWorkloadId } from "../parse/values.ts";
import { awayDirectory } from "./away_directory.ts";
import { homeOfSudoUser } from "./sudo_user.ts";

/**
 * The context of a CLI command that is needed to resolve the service and application names in its arguments.
 */
export interface Lookup {
  options: ClientOptions;
  io: Io;
  /**
   * Whether the command changes nothing. A read-only command works despite invalid Compose files, and trusts
   * the application name that the files give.
   */
  isReadOnly?: boolean;
  /** Whether the command removes services. It then asks if the application may belong to another project. */
  removes?: boolean;
}

/** Returns the input for the Compose reader. Flags after the command take precedence over those before it. */
export function composeInput(options: ClientOptions & ProjectOptions, io: Io): ComposeInput {
  const { file = [], projectName, projectDirectory, profile = [], envFile = [], userHome } = {
    ...options.project,
    ...options,
  };
  return {
    files: file,
    projectName,
    projectDirectory: projectDirectory && resolve(io.cwd(), projectDirectory),
    profiles: profile,
    envFiles: envFile.length > 0 ? envFile : envFilesOfEnvironment(io),
    environment: io.environment(),
    // Use the home directory of the user who ran sudo only if this command runs as root. With `sudo -u`, that
    // user has asked to act as someone else.
    home: userHome ?? ((io.env("USER") ?? "root") === "root" ? homeOfSudoUser(io) : undefined),
    cwd: io.cwd(),
    contents: new Map(),
  };
}

/** Returns the values of `--env-file` that Compose's variables stand for. As in Compose, only the environment can set them. */
function envFilesOfEnvironment(io: Io): string[] {
  const listed = io.env("COMPOSE_ENV_FILES")?.split(",").filter(Boolean) ?? [];
  const disabled = io.env("COMPOSE_DISABLE_ENV_FILE") || "false";
  if (listed.length > 0 || /^(0|f|false)$/i.test(disabled)) return listed;
  if (/^(1|t|true)$/i.test(disabled)) return [NO_VARIABLE_FILE];
  throw new UsageError(`COMPOSE_DISABLE_ENV_FILE: "${printable(disabled)}" is neither true nor false`);
}

/** Returns the flags with which `docker compose` reads the same project. */
export function composeFlags(options: ClientOptions & ProjectOptions, io: Io): string[] {
  const { files, projectName, projectDirectory, profiles, envFiles } = composeInput(options, io);
  const flags = {
    file: files,
    "project-name": projectName ? [projectName] : [],
    "project-directory": projectDirectory ? [projectDirectory] : [],
    profile: profiles,
    "env-file": envFiles,
  };
  return Object.entries(flags).flatMap(([flag, values]) => values.map((value) => `--${flag}=${value}`));
}

/**
 * Returns the project and service names from the Compose files, or undefined if there are no files. If the
 * files are in an unavailable managed directory, asks the cluster instead. Throws {@linkcode UsageError} for
 * invalid files.
 */
export async function outlineOfFiles({ options, io }: Lookup): Promise<ProjectOutline | undefined> {
  const { grpcBindAddr, dataDir, project } = options;
  const input = composeInput({ grpcBindAddr, dataDir, project }, io);
  const away = awayDirectory(input);
  if (away !== undefined) {
    return await deployedOutline(givenName({ options, io }) ?? away.application, { options, io });
  }
  if (
    input.files.length > 0 || input.projectDirectory || io.env("COMPOSE_FILE") || await hasImpliedFiles(input)
  ) {
    const outline = (await import("../compose/outline.ts")).readOutline(input);
    return { ...outline, name: await applicationName(outline.composeName, { options, io }) };
  }
}

/**
 * Returns the outline of the Compose project that a command refers to, or undefined if there is none. Reads
 * the Compose files with {@linkcode outlineOfFiles}. Without files, uses the deployed application that `-p`
 * or COMPOSE_PROJECT_NAME names.
 */
export async function findProject({ options, io }: Lookup): Promise<ProjectOutline | undefined> {
  const outline = await outlineOfFiles({ options, io });
  if (outline !== undefined) return outline;
  const name = givenName({ options, io });
  return name === undefined ? undefined : await deployedOutline(name, { options, io });
}

function givenName({ options, io }: Lookup): string | undefined {
  const given = options.project?.projectName ?? io.env("COMPOSE_PROJECT_NAME");
  return given ? composeNameOf(given.replaceAll(".", "-")) || given : undefined;
}

async function applicationName(composeName: string, lookup: Lookup): Promise<string> {
  if (formerName(composeName) === undefined) return normalizedName(composeName) || composeName;
  return await (await import("./identity.ts")).applicationOf(composeName, lookup);
}

async function deployedOutline(composeName: string, { options, io }: Lookup): Promise<ProjectOutline> {
  const name = await applicationName(composeName, { options, io });
  const { findApplication } = await import("../client/names.ts");
  const { services = [] } = await findApplication(connectApi(options, io), name) ?? {};
  const isNamedByUser = givenName({ options, io }) !== undefined;
  return { name, composeName, isNamedByUser, services: new Map(services.map(({ name }) => [name, name])) };
}

/**
 * Expands the project's service names to `APP/SERVICE`, and shortens `APP/` to `APP`. Without names, returns
 * the project's application if there is a project.
 */
export async function resolveNames(given: readonly string[], lookup: Lookup): Promise<string[]> {
  const plain = given.map((text) => text.replace(/(?<=.)\/$/, ""));
  if (given.length > 0 && given.every((text) => text.includes("/") || isWorkloadId(text))) return plain;
  const project = await findProject(lookup).catch(async (error) => {
    if (!lookup.isReadOnly || !(error instanceof UsageError)) throw error;
    await lookup.io.err(`warning: the project in this directory is ignored: ${error.message}\n`);
  });
  if (project === undefined) return plain;
  const services = given.map((text) => resolveService(text, project));
  if (given.length === 0 || services.some(Boolean)) {
    await requireOwn(project, lookup);
    if (lookup.removes) {
      const { confirmProject, lookUp } = await import("./identity.ts");
      await confirmProject(project, { ...lookup, known: await lookUp(project.name, lookup), verb: "remove" });
    }
  }
  return given.length === 0 ? [project.name] : services.map((service, i) => service ?? plain[i]);
}

/**
 * Expands one name from the command line, for example a service of the current project to `APP/SERVICE`.
 * Returns undefined if no name is given. See {@linkcode resolveNames}.
 */
export async function resolveName(given: string | undefined, lookup: Lookup): Promise<string | undefined> {
  return given === undefined ? undefined : (await resolveNames([given], lookup))[0];
}

/** Returns the given application, or else the project's. Throws {@linkcode UsageError} if there is neither. */
export async function resolveApplication(given: string | undefined, lookup: Lookup): Promise<string> {
  const name = given ?? (await resolveNames([], lookup)).at(0);
  if (name !== undefined) return name;
  throw new UsageError("which application? Give its name, or run this in the directory of its Compose file");
}

/** Reports whether there is a default Compose file, or a variable file that sets COMPOSE_FILE. */
async function hasImpliedFiles({ cwd, envFiles }: ComposeInput): Promise<boolean> {
  try {
    if (defaultFiles(cwd).length > 0) return true;
    const paths = (envFiles.length > 0 ? envFiles : [".env"]).flatMap((name) => existing(cwd, [name]) ?? []);
    return paths.length > 0 && paths.some((await import("../compose/model/listed_files.ts")).setsComposeFile);
  } catch (error) {
    if (error instanceof Deno.errors.PermissionDenied) return false; // Treat an unreadable directory as having no Compose file. This happens after `sudo -u`, if the working directory is still another user's home.
    throw error;
  }
}

/**
 * Expands a service name to `APP/SERVICE[.N]`. Returns undefined if `text` is not a service of the project.
 * As in Compose, the project's service hides anything else with its name. A workload can then be selected by
 * its id, and an application as `APP/`.
 */
function resolveService(text: string, { name, services }: ProjectOutline): string | undefined {
  const slot = services.has(text) ? "" : /\.[0-9]+$/.exec(text)?.[0] ?? "";
  const service = services.get(text.slice(0, text.length - slot.length));
  return service === undefined ? undefined : `${name}/${service}${slot}`;
}

/**
 * Returns the error for an ambiguous name on the command line. `spellings` maps each kind of object that the
 * name could mean to an unambiguous way to write it.
 */
export function ambiguity(text: string, spellings: Readonly<Record<string, string>>): UsageError {
  const choices = Object.entries(spellings).map(([kind, spelling]) => `${spelling} for the ${kind}`);
  return new UsageError(`"${text}" is ambiguous: write ${choices.join(", or ")}`);
}

/**
 * Throws if the Compose files name an application that the user has not deployed from this directory. This
 * keeps an untrusted Compose file from directing a command such as `down -v` at another application.
 */
async function requireOwn(
  { name, composeName, namingDirectory: folder }: ProjectOutline,
  { io, isReadOnly }: Lookup,
): Promise<void> {
  if (isReadOnly || folder === undefined) return;
  const { isOwnApplication } = await import("./stored_consent.ts");
  if (await isOwnApplication(name, { folder, io })) return;
  throw new UsageError(
    `the Compose files in this directory define the application "${name}", which you have not deployed from here; ` +
      `"${commandLine`hypercore -p ${composeName} COMMAND`}" selects it`,
  );
}
