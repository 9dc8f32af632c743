/**
 * Checks the settings file at the agent's start. systemd turns that file into the agent's environment, whereas
 * commands such as `install` parse it themselves. Only their parser accepts `export` and a comment after a value.
 */

import { existsSync } from "node:fs";
import { resolve } from "node:path";
import { JOIN_TOKEN_VARIABLE } from "../../../agent/cluster/members/join_token.ts";
import { FORMAT_FILE } from "../../../agent/node/data_format.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { withoutLineEnd } from "../../../runtime/lib/text_files/credentials.ts";
import { withLineFeeds } from "../../../runtime/lib/text_files/decode.ts";
import type { Io } from "../../io.ts";
import { envName, installedSettings, SETTINGS_PATH } from "../../options/settings.ts";

const ASSIGNMENT = /^\s*(?:export\s+)?(\w+)\s*=/;
/** The variables that belong to no flag. The launcher reads the last one. */
const OTHER_VARIABLES = [envName("config"), JOIN_TOKEN_VARIABLE, "HYPERCORE_CACHE_DIR"];
/** The flags without which the agent would become the first node of an empty cluster. */
const DECISIVE_FLAGS = ["data-dir", "data-mount", "config", "join"];
const REMEDY =
  'write it as NAME=value, without "export" or a comment, and start the agent with that file as its environment';

/** A line of the settings file that does not have the effect that it seems to have. */
export interface FaultyLine {
  name: string;
  /** The value as our commands read it. It can be a secret. */
  value: string;
  /** Names the line, the problem and the remedy. */
  text: string;
}

/** Returns the lines that have an unknown `HYPERCORE_` name, or whose value the agent's environment lacks. */
export function faultyLines(io: Io, flags: Iterable<string>): FaultyLine[] {
  const variables = installedSettings(io);
  if (Object.keys(variables).length === 0) return [];
  const known = [...Array.from(flags, envName), ...OTHER_VARIABLES];
  const lines = withLineFeeds(io.readTextFile(SETTINGS_PATH)).split("\n");
  const names = lines.map((line) => ASSIGNMENT.exec(line)?.[1]);
  return names.flatMap((name, index): FaultyLine[] => {
    if (name === undefined || names.lastIndexOf(name) !== index) return [];
    const value = variables[name] ?? "";
    const place = `${SETTINGS_PATH}:${index + 1}`;
    if (name.startsWith("HYPERCORE_") && !known.includes(name)) {
      const text = `${place}: the agent has no setting ${name}; "hypercore agent --help" lists its flags`;
      return [{ name, value, text }];
    }
    if (value === withoutLineEnd(io.env(name) ?? "")) return [];
    const text = `${place}: the agent did not get ${name} as other commands read it; ${REMEDY}`;
    return [{ name, value, text }];
  });
}

/**
 * Throws `precondition` if the agent would create a new node in `dataDir` only because it has missed a line.
 * `given` lists the flags on the command line, which override the file.
 */
export function checkNewDataDirectory(
  dataDir: string,
  { lines, given }: { lines: readonly FaultyLine[]; given: readonly string[] },
): void {
  if (given.includes("data-dir") || existsSync(`${dataDir}/${FORMAT_FILE}`)) return;
  const decisive = DECISIVE_FLAGS.filter((flag) => !given.includes(flag)).map(envName);
  const isHarmless = ({ name, value }: FaultyLine) =>
    value === "" || (name === envName("data-dir") && resolve(value) === resolve(dataDir));
  const missed = lines.find((line) => decisive.includes(line.name) && !isHarmless(line));
  if (missed !== undefined) throw cannot(`create a new node in "${dataDir}"`, "precondition", missed.text);
}
