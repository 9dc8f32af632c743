import type { LineError } from "../../../runtime/lib/text_files/decode.ts";
import { forEachEntry } from "../../../runtime/lib/text_files/entries.ts";
import { UsageError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { printable } from "../../output/mod.ts";
import { orUsageError, parseEnvEntry } from "../../parse/values.ts";

/** Flags for the environment variables of a workload or of a command in it. */
export interface EnvironmentOptions {
  /** Entries `KEY=value`, or `KEY` to copy the variable from this process. */
  env?: readonly string[];
  /** Files in the format of Docker's `--env-file`. */
  envFile?: readonly string[];
}

/**
 * Returns the environment variables as `KEY=value`. Flags override files, later files override earlier ones. A `KEY`
 * that is not set in this process is skipped with a warning, as in Docker. Throws {@linkcode UsageError} with file and
 * line.
 */
export async function readEnvironment(
  { env = [], envFile = [] }: EnvironmentOptions,
  io: Pick<Io, "env" | "err" | "readTextFile">,
): Promise<string[]> {
  const fromFiles = new Map<string, string>();
  for (const path of envFile) {
    for (const entry of readEnvFile(path, io)) fromFiles.set(keyOf(entry), entry);
  }
  for (const entry of env) fromFiles.delete(keyOf(entry));
  const entries: string[] = [];
  for (const entry of [...fromFiles.values(), ...env]) {
    const value = entry.includes("=") ? undefined : io.env(entry);
    if (entry.includes("=")) entries.push(entry);
    else if (value !== undefined) entries.push(`${entry}=${value}`);
    else await io.err(`hypercore: ${entry} is not set in your environment, so it is not passed on\n`);
  }
  return entries;
}

/**
 * Reads `KEY=value` lines. As in Docker, quotes are part of the value, and `#` starts a comment only at the
 * start of a line.
 */
function readEnvFile(path: string, io: Pick<Io, "readTextFile">): string[] {
  const text = orUsageError(() => io.readTextFile(path), `--env-file: Cannot read "${path}"`);
  const entries: string[] = [];
  try {
    forEachEntry(text, (line) => entries.push(parseFileEntry(line.trimStart())));
  } catch (error) {
    throw new UsageError(`--env-file: ${(error as LineError).messageIn(path)}`, { cause: error });
  }
  return entries;
}

function parseFileEntry(entry: string): string {
  // Docker rejects such a name in a file, where it is usually a line like "export KEY=value".
  if (keyOf(entry).includes(" ")) {
    throw new Error(`"${printable(keyOf(entry))}" is not the name of an environment variable`);
  }
  return parseEnvEntry(entry);
}

function keyOf(entry: string): string {
  return entry.split("=", 1)[0];
}
