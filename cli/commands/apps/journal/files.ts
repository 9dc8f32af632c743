/**
 * The files of a journal. `NAME.json` exists while something may have to be undone. `NAME.log` has the output and stays; whoever acts on the
 * journal locks it.
 */

import { existsSync, readdirSync } from "node:fs";
import type { Io } from "../../../io.ts";
import type { ClientOptions } from "../../../options/mod.ts";
import type { Changes } from "../deployment/changes.ts";

/** Folder of the journals, in the agent's data directory for root on a node, and else in the user's state. */
export const JOURNALS = "deployments";

/** Content of `NAME.json`. */
export interface StoredJournal {
  applications: string[];
  /** How to reach the agent. */
  options: ClientOptions;
  /** The environment variables that lead to Docker's engine. */
  env: Record<string, string>;
  changes: Changes;
}

/** Returns the paths of the journals in a folder that have not ended, without their extensions. */
export function openJournals(folder: string): string[] {
  return (existsSync(folder) ? readdirSync(folder) : []).filter((name) => name.endsWith(".json"))
    .map((name) => `${folder}/${name.slice(0, -".json".length)}`);
}

/** Returns undefined if the journal has ended. */
export function readJournal(path: string): StoredJournal | undefined {
  try {
    return JSON.parse(Deno.readTextFileSync(`${path}.json`));
  } catch (error) {
    if (!(error instanceof Deno.errors.NotFound)) throw error;
  }
}

/** Opens the log for appending, and waits for its lock, which ends with the file or the process. */
export async function lockLog(path: string): Promise<Deno.FsFile> {
  const log = await Deno.open(`${path}.log`, { create: true, append: true, mode: 0o600 });
  await log.lock(true);
  return log;
}

/** Starts the process that undoes a journal's changes if its deployment dies. */
export async function startGuard(path: string, io: Io): Promise<void> {
  await io.startDetached?.(["node", "guard-deployment", path]);
}
