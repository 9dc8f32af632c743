/**
 * Substitutes for the few parts of Node's modules that the built programs of commands use at every start, directly or through
 * libraries. A Node module takes long to load, together with the dozens of others that it imports.
 * This file can be removed when loading them is cheap.
 *
 * @module
 */

import type { PathLike } from "node:fs";
import { EventEmitter } from "eventemitter3";
import path from "path-browserify";
import { lazyModule } from "./lazy_modules.ts";
import { nodeModule } from "./modules.ts";

/** Matches a variable whose value has no quotes, spaces or comment. */
const PLAIN_VARIABLE = /^([A-Z][A-Z0-9_]*)=([\w.,:/@+=-]+)$/;

const { basename, dirname, join, normalize, relative, resolve } = path;
const paths = { basename, dirname, join, normalize, relative, resolve };
/** Like `process.env`, for commander and yaml, which only read single variables. */
const env = new Proxy(
  {},
  { get: (_, name: string) => Deno.env.get(name), has: (_, name: string) => Deno.env.has(name) },
);

/** The substitutes, by module. */
const SUBSTITUTES: Readonly<Record<string, object>> = {
  "node:events": { EventEmitter }, // for commander; our code imports Node's class as the default export
  "node:fs": { existsSync },
  "node:path": { ...paths, posix: lazyModule("node:path", paths) },
  "node:util": { parseEnv },
  "node:process": { env },
};

/** Returns a Node module that is loaded only when an export without a substitute is used. */
export function lightModule(id: string): unknown {
  return lazyModule(id, SUBSTITUTES[id]);
}

/** Reports whether a path leads to a file of any type. Leaves paths that are not strings to Node. */
function existsSync(path: PathLike): boolean {
  if (typeof path !== "string") return nodeModule("node:fs").existsSync(path);
  try {
    Deno.statSync(path);
    return true;
  } catch {
    return false; // Node's function also returns false after any error.
  }
}

/** Parses a file that has only comments and plain variables, as `install` writes it. Leaves all others to Node. */
function parseEnv(text: string): Record<string, string | undefined> {
  const lines = text.split("\n").filter((line) => line !== "" && !line.startsWith("#"));
  const variables = lines.map((line) => PLAIN_VARIABLE.exec(line)?.slice(1));
  return variables.every((each) => each !== undefined)
    ? Object.fromEntries(variables)
    : nodeModule("node:util").parseEnv(text);
}
