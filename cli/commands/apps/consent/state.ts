/** Where this machine remembers things for the user, and what the user has allowed. Only `grantConsent` stores consent. */

import { createHash } from "node:crypto";
import type { Io } from "../../../io.ts";
import { printable } from "../../../output/mod.ts";

/** What identifies a project on this machine. */
export interface ProjectKey {
  folder: string;
  application: { name: string };
}

/** What the user has allowed a project. */
export interface StoredConsent {
  /** Keys of reaches. They stay allowed when the files no longer ask for them. */
  allowed: string[];
  /** The host paths of the latest deployment or job that the user has agreed to, even if that then failed. */
  mounts: HostMount[];
}

/** A host path that a service mounts. */
export interface HostMount {
  /** Absolute, without symbolic links. */
  path: string;
  isReadOnly: boolean;
}

/** Returns the file in which this machine remembers something about a project; undefined if the user has no home. */
export function statePath(
  { folder, application }: ProjectKey,
  { kind, io }: { kind: "consent" | "notes" | "home"; io: Io },
): string | undefined {
  const state = stateFolder(io);
  const hash = createHash("sha256").update(folder).digest("hex").slice(0, 32);
  return state && `${state}/${kind}/${application.name}.${hash}.json`;
}

/** Returns the folder with all that this machine remembers for the user; undefined if the user has no home. */
export function stateFolder(io: Io): string | undefined {
  const home = io.env("HOME");
  const state = io.env("XDG_STATE_HOME") || (home && `${home}/.local/state`);
  // A relative path could lead into the project.
  return state?.startsWith("/") ? `${state}/hypercore` : undefined;
}

/** Returns what the user has allowed a project. If the file cannot be read, prints a note, and returns no consent. */
export async function readConsent(project: ProjectKey, io: Io): Promise<StoredConsent> {
  const path = statePath(project, { kind: "consent", io });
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

/** Returns the mounted paths with symbolic links that the user has allowed an application, from any directory. */
export function allowedLinks(
  application: string,
  io: Io,
): { path: string; realPath: string; folder: string }[] {
  // The hooks that systemd runs have no HOME.
  const directory = `${stateFolder(io) ?? "/root/.local/state/hypercore"}/consent`;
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
    return []; // `readConsent` reports a damaged file
  }
}
