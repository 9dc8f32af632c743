/**
 * Decides which directory `~` and `${HOME}` mean in the Compose files of an application. A new application
 * gets the home directory of the current user, or of the user who ran `sudo`. It then keeps that directory,
 * whoever deploys it later.
 */

import { existsSync } from "node:fs";
import { hostPathOf } from "../../../../agent/spec/home/project_home.ts";
import { isWithin } from "../../../../agent/spec/mounts.ts";
import { AppService } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { connectApi } from "../../../client/mod.ts";
import { isRootOnNode } from "../../../client/on_node.ts";
import { readApplication } from "../../../compose/mod.ts";
import { readOutline } from "../../../compose/outline.ts";
import { realPath } from "../../../compose/external_access.ts";
import type { ComposeApplication, ComposeInput } from "../../../compose/types.ts";
import { UsageError } from "../../../exit.ts";
import { printable } from "../../../output/mod.ts";
import { homesOfAccounts } from "../../../current_project/sudo_user.ts";
import { type ProjectKey, readConsent, statePath } from "../../../current_project/stored_consent.ts";
import type { Deployment, ProjectSource } from "../deployment/deployment.ts";

/**
 * Matches the conventional home directories. Needed because after `checkout`, the node may have no account
 * with that home directory.
 */
const USUAL_HOME = /^\/(root|home\/[^/]+)(?=\/|$)/;

/** The home directory and host paths that an application has used so far, in the cluster or in Docker. */
interface HomeHistory {
  /**
   * The user's home directory that `~` has meant in this application's Compose files so far. `~` keeps that
   * meaning, unless the application's existing mounts point to another home directory.
   */
  home?: string;
  /**
   * Whether the user's home directory in `home` was stored by the latest deployment. If false, it is a guess.
   */
  isRemembered?: boolean;
  /** The host paths that the application's services have mounted, without symbolic links. */
  paths: readonly string[];
  /**
   * Set if the project ran in Docker, but its containers have been removed. It is then unknown which host
   * paths they mounted, so any existing path must be assumed to have been mounted.
   */
  isDownInDocker?: boolean;
}

/**
 * An option that a migration from Docker sets, to report the host paths that the project's Docker containers
 * have mounted.
 */
export interface DockerMountOptions {
  bindSourcesInDocker?(project: ProjectKey, io: ProjectSource["io"]): Promise<string[]>;
}

type Source = ProjectSource & { options: DockerMountOptions };

type Reading = ComposeApplication | UsageError;

/**
 * Reads an application, expanding `~` to the same home directory as in earlier deployments. Throws like
 * {@linkcode readApplication}.
 */
export async function readWithUserHome(
  input: ComposeInput,
  source: Source,
): Promise<ComposeApplication> {
  const first = tryReading(input);
  const isRead = !(first instanceof UsageError);
  if (isRead && first.userHome === undefined) return first;
  // Look up which home directory earlier deployments used, even if reading the Compose files has failed. The
  // failure may be due to `~` expanding to the wrong directory.
  const past = isRead ? await homeHistoryOf(first, source) : await homeHistoryOf(keyOf(input, first), source);
  const ownHome = input.environment.HOME;
  const preferred = past.home ?? input.home ?? ownHome;
  const candidates = new Set([preferred, input.home, ownHome, ...homesAround(past.paths, source)]);
  const readings = [...candidates].filter((home) => home !== undefined)
    .map((home) => home === (input.home ?? ownHome) ? first : tryReading({ ...input, home }));
  const wasMounted = (path: string) => past.isDownInDocker ? existsSync(path) : past.paths.includes(path);
  const keptPaths = (reading: Reading) => bindSources(reading).filter(wasMounted);
  // Choose the home directory with which the most mount sources stay the same. The sort is stable, so the
  // preferred directory wins a tie.
  const [chosen = first] = readings.toSorted((a, b) => keptPaths(b).length - keptPaths(a).length);
  // The project may be unreadable with the home directory that `~` meant in earlier deployments. Report that
  // as an error, because reading it with another home directory would silently change the sources of its
  // mounts.
  const isDropped = (path: string) =>
    past.home !== undefined && isWithin(path, realPath(past.home)) && !keptPaths(chosen).includes(path);
  if (readings[0] instanceof UsageError && (past.isRemembered || past.paths.some(isDropped))) {
    if (!isRead) throw readings[0];
    const hint = printable(`~ still means ${past.home} for this application`, Infinity);
    throw new UsageError(`${readings[0].message}; ${hint}`);
  }
  if (chosen instanceof UsageError) throw chosen;
  return withNote(chosen, input);
}

/**
 * Stores the home directory that a deployment used. For an application without bind mounts, it could not be
 * inferred later.
 */
export async function rememberUserHome({ project, io }: Pick<Deployment, "project" | "io">): Promise<void> {
  const path = await statePath(project, { kind: "home", io });
  if (path === undefined) return;
  try {
    await io.writePrivateFile(path, `${JSON.stringify({ home: project.userHome ?? "" })}\n`);
  } catch (error) {
    if (project.userHome === undefined) return;
    await io.err(`warning: Cannot store what ~ means in "${path}": ${printable((error as Error).message)}\n`);
  }
}

async function homeHistoryOf(project: ProjectKey, { options, io }: Source): Promise<HomeHistory> {
  const application = project.application.name;
  if (!isRootOnNode({ options, io })) {
    // Decide what `~` means only from the deployments that were made on this machine. The cluster may have
    // recorded the home directory of another machine, which would be wrong here.
    const isKnown = (await readConsent(project, io)).allowed.length > 0;
    const remembered = await rememberedHome(project, io) ?? (isKnown ? io.env("HOME") : undefined);
    return { home: remembered && existsSync(remembered) ? remembered : undefined, paths: [] };
  }
  const api = connectApi(options, io);
  const { folders, isDeployed } = await api.client(AppService).getFolders({ application })
    .catch(api.failure(`Cannot find out what ~ means for "${application}"`));
  const paths = [
    ...folders?.rootMounts.flatMap(({ mount }) => hostPathOf(mount!, folders) ?? []) ?? [],
    ...folders?.origins.filter(({ kind }) => kind === "node").map(({ path }) => path) ?? [],
  ].map(realPath);
  const inDocker = isDeployed ? [] : await options.bindSourcesInDocker?.(project, io) ?? [];
  if (inDocker.length > 0) return { paths: inDocker };
  if (!isDeployed && paths.length === 0 && folders?.claims === undefined) {
    return { paths: [], isDownInDocker: options.fromDocker };
  }
  // If no home directory was stored for the project, use HOME. Version 0.4.0 stored none, and used HOME even
  // under sudo.
  const remembered = await rememberedHome(project, io);
  return { home: (remembered ?? io.env("HOME")) || undefined, isRemembered: Boolean(remembered), paths };
}

/**
 * Returns the home directory stored by the latest deployment from this machine. The result is empty if that
 * deployment used none, and undefined if nothing is stored.
 */
async function rememberedHome(project: ProjectKey, io: ProjectSource["io"]): Promise<string | undefined> {
  const path = await statePath(project, { kind: "home", io });
  try {
    const home = path && JSON.parse(io.readTextFile(path)).home;
    return typeof home === "string" ? home : undefined;
  } catch {
    return undefined; // The file that remembers the project's home directory is missing or damaged.
  }
}

/** Returns the home directories that contain any of these paths. */
function homesAround(paths: readonly string[], { io }: ProjectSource): string[] {
  if (paths.length === 0) return [];
  const ofAccounts = [...homesOfAccounts(io).values()].filter((home) =>
    home !== "/" && paths.some((path) => isWithin(path, realPath(home)))
  );
  return [...ofAccounts, ...paths.flatMap((path) => USUAL_HOME.exec(path)?.[0] ?? [])];
}

function bindSources(reading: Reading): string[] {
  if (reading instanceof UsageError) return [];
  return reading.application.services.flatMap(({ template }) => template.mounts)
    .filter(({ type }) => type === "bind").map(({ source }) => realPath(source));
}

function tryReading(input: ComposeInput): Reading {
  try {
    return readApplication(input);
  } catch (error) {
    if (error instanceof UsageError) return error;
    throw error;
  }
}

/** Returns the name and directory of a project that could not be read. Throws `failure` if even these are unknown. */
function keyOf(input: ComposeInput, failure: UsageError): ProjectKey {
  for (const home of new Set([input.home, undefined])) {
    try {
      const { name, folder } = readOutline({ ...input, home });
      return { application: { name }, folder: folder! };
    } catch (error) {
      if (!(error instanceof UsageError)) throw error;
    }
  }
  throw failure;
}

/** Adds a warning if `~` in the Compose files differs from `~` in the user's shell. */
function withNote(project: ComposeApplication, { home, environment }: ComposeInput): ComposeApplication {
  const usual = home ?? environment.HOME;
  if (usual === undefined || project.userHome === undefined || project.userHome === usual) return project;
  const text =
    `~ and \${HOME} still mean ${project.userHome} for "${project.application.name}", and not ${usual}; ` +
    "to use another directory, write its full path";
  return { ...project, notes: [...project.notes, { kind: "warning", text: printable(text, Infinity) }] };
}
