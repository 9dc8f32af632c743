import EventEmitter from "node:events";
import { basename } from "node:path";
import { fileURLToPath } from "node:url";
import { Script } from "node:vm";
import { unlessMissing, writeAtomically } from "../lib/files.ts";
import { lazyModule, runCommonJs } from "./lazy_modules.ts";
import { lightModule } from "./light_modules.ts";

/**
 * Node modules that are imported eagerly. {@linkcode lazyModule} cannot wrap them, because they are classes or
 * their methods need the module itself as `this`.
 */
const LOADED: Readonly<Record<string, unknown>> = { "node:events": EventEmitter, "node:process": process };
/** Node modules that `up` and `run` would load only for a function that has a substitute. */
const SUBSTITUTED = ["node:fs", "node:util"];

/**
 * Runs a program with V8's code cache, and returns its exports. `sourceFile` contains a function expression with the parameters of
 * a CommonJS module. `codeFile` contains the code cache. If `codeFile` does not exist, the result contains `storeCode`, which
 * writes the code cache of all functions called so far.
 */
export function runCompiled<Exports>(
  sourceFile: URL,
  codeFile: URL,
): { exports: Exports; storeCode?: () => Promise<void> } {
  const cachedData = unlessMissing(() => Deno.readFileSync(codeFile));
  // Use only the base name, because V8 stores the name in the code cache, and a directory would make builds
  // irreproducible.
  const filename = basename(sourceFile.pathname);
  const script = new Script(Deno.readTextFileSync(sourceFile), { filename, cachedData });
  return {
    exports: runCommonJs<Exports>(script.runInThisContext(), requireModule),
    storeCode: cachedData === undefined
      ? () => writeAtomically(fileURLToPath(codeFile), script.createCachedData(), { mode: 0o644 })
      : undefined,
  };
}

function requireModule(id: string): unknown {
  // Libraries test for optional packages by catching this error, as `ws` does for `bufferutil`.
  if (!id.startsWith("node:")) throw new Error(`Cannot load "${id}": it is not part of the bundle`);
  return LOADED[id] ?? (SUBSTITUTED.includes(id) ? lightModule(id) : lazyModule(id));
}
