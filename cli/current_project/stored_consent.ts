/** Locates the user's local state files, and reads the stored consent. Only `grantConsent` writes consent. */

import type { ExternalAccess } from "../compose/types.ts";
import type { Io } from "../io.ts";
import { printable } from "../output/mod.ts";

/**
 * Consent key which records that the user checked the application out to this directory. Like `-p`, a
 * checkout means that the user chose the application's name.
 */
export const CHECKED_OUT = "checkout";

/** What identifies a project on this machine. */
export interface ProjectKey {
  folder: string;
  application: { name: string };
}

/** What the user has allowed a Compose project to access on the host, as stored between deployments. */
export interface StoredConsent {
  /**
   * Keys of the accesses outside the project directory that the user has allowed. They stay allowed even when
   * the Compose files no longer request them.
   */
  allowed: string[];
  /** The host paths of the latest deployment or job that the user approved, even if it then failed. */
  mounts: HostMount[];
}

/** A host path that a service mounts. */
export interface HostMount {
  /** Absolute path on the host, without symbolic links. */
  path: string;
  isReadOnly: boolean;
}

/**
 * Returns the path of a project's local state file of the given kind, or undefined if the user has no home
 * directory.
 */
export async function statePath(
  { folder, application }: ProjectKey,
  { kind, io }: { kind: "consent" | "notes" | "home"; io: Io },
): Promise<string | undefined> {
  const state = stateDirectory(io);
  // `exec` comes here too, and would start much more slowly with `node:crypto`.
  const digest = await crypto.subtle.digest("SHA-256", new TextEncoder().encode(folder));
  const hash = new Uint8Array(digest).toHex().slice(0, 32);
  return state && `${state}/${kind}/${application.name}.${hash}.json`;
}

/**
 * Returns the directory with the user's local state files, or undefined if the user has no home directory.
 */
export function stateDirectory(io: Io): string | undefined {
  const home = io.env("HOME");
  const state = io.env("XDG_STATE_HOME") || (home && `${home}/.local/state`);
  // Ignore a relative XDG_STATE_HOME or HOME, because it could point into the project's directory.
  return state?.startsWith("/") ? `${state}/hypercore` : undefined;
}

/**
 * Returns the stored consent for a project. If the file cannot be read, prints a note and returns an empty
 * consent.
 */
export async function readConsent(project: ProjectKey, io: Io): Promise<StoredConsent> {
  const path = await statePath(project, { kind: "consent", io });
  try {
    const { allowed = [], mounts = [] } = path === undefined ? {} : JSON.parse(io.readTextFile(path));
    return { allowed: [...allowed], mounts: [...mounts] };
  } catch (error) {
    if (!(error instanceof Deno.errors.NotFound)) {
      await io.err(
        `note: Cannot read your earlier consent "${path}": ${printable((error as Error).message)}\n`,
      );
    }
    return { allowed: [], mounts: [] };
  }
}

/** Whether the user has already allowed the Compose files in this directory to use the application name. */
export async function isOwnApplication(
  name: string,
  { folder, io }: { folder: string; io: Io },
): Promise<boolean> {
  const { allowed } = await readConsent({ folder, application: { name } }, io);
  return allowed.includes(keyOf({ kind: "application", name }));
}

/** Returns the key under which the consent to an access is stored. */
export function keyOf({ kind, name }: Pick<ExternalAccess, "kind" | "name">): string {
  return `${kind} ${name}`;
}

/**
 * Returns the bind mount sources with symbolic links that the user has allowed for an application, from any
 * project directory.
 */
export function allowedLinks(
  application: string,
  io: Io,
): { path: string; realPath: string; folder: string }[] {
  // Fall back to root's state directory, because hooks run by systemd have no HOME.
  const directory = `${stateDirectory(io) ?? "/root/.local/state/hypercore"}/consent`;
  try {
    const files = Array.from(Deno.readDirSync(directory)).filter(({ name }) =>
      name.startsWith(`${application}.`)
    );
    return files.flatMap(({ name }) => {
      const { folder, allowed }: StoredConsent & ProjectKey = JSON.parse(
        io.readTextFile(`${directory}/${name}`),
      );
      return allowed.filter((key) => key.startsWith('["folder ')).map((key) => {
        const [reach, realPath]: string[] = JSON.parse(key);
        return { path: reach.slice("folder ".length, -":rw".length), realPath, folder };
      });
    });
  } catch {
    return []; // Ignore a damaged file here. `readConsent` reports it.
  }
}
