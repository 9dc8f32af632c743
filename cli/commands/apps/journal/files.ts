/**
 * The files of a deployment's undo journal. `NAME.json` exists as long as something may have to be undone.
 * `NAME.log` holds the command's output and is kept afterwards. A process must lock the log before it acts on
 * the journal.
 */

import { existsSync, readdirSync } from "node:fs";
import type { Io } from "../../../io.ts";
import type { ClientOptions } from "../../../options/mod.ts";
import type { Changes } from "../deployment/changes.ts";

/**
 * Name of the directory that holds the undo journals. For root on a node it is in the agent's data directory,
 * and otherwise in the user's state directory.
 */
export const JOURNALS = "deployments";

/**
 * Content of the file `NAME.json`, in which a deployment stores the changes that may have to be undone (its
 * undo journal).
 */
export interface StoredJournal {
  applications: string[];
  /** How to reach the agent. */
  options: ClientOptions;
  /** The environment variables needed to connect to the Docker engine. */
  env: Record<string, string>;
  changes: Changes;
}

/** Returns the paths of the unfinished journals in a directory, without file extensions. */
export function openJournals(directory: string): string[] {
  return (existsSync(directory) ? readdirSync(directory) : []).filter((name) => name.endsWith(".json"))
    .map((name) => `${directory}/${name.slice(0, -".json".length)}`);
}

/** Reads an undo journal. Returns undefined if the journal is finished. */
export function readJournal(path: string): StoredJournal | undefined {
  try {
    return JSON.parse(Deno.readTextFileSync(`${path}.json`));
  } catch (error) {
    if (!(error instanceof Deno.errors.NotFound)) throw error;
  }
}

/**
 * Opens the log file of a deployment's undo journal for appending, and waits for an exclusive lock on it. The
 * lock is released when the file is closed or the process exits.
 */
export async function lockLog(path: string): Promise<Deno.FsFile> {
  const log = await Deno.open(`${path}.log`, { create: true, append: true, mode: 0o600 });
  await log.lock(true);
  return log;
}

/** Starts the cleanup process, which undoes a journal's changes if the deploying command dies. */
export async function startCleanupProcess(path: string, io: Io): Promise<void> {
  await io.startDetached?.(["node", "guard-deployment", path]);
}
