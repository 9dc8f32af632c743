import EventEmitter from "node:events";
import { basename } from "node:path";
import { fileURLToPath } from "node:url";
import { Script } from "node:vm";
import { writeAtomically } from "../lib/files.ts";

/**
 * Runs a program with V8's code cache, and returns its exports. `sourceFile` contains a function expression with the parameters of
 * a CommonJS module. `codeFile` contains the code cache. If `codeFile` does not exist, the result contains `storeCode`, which
 * writes the code cache of all functions called so far.
 */
export function runCompiled<Exports>(
  sourceFile: URL,
  codeFile: URL,
): { exports: Exports; storeCode?: () => Promise<void> } {
  const cachedData = readIfExists(codeFile);
  // Use only the base name, because V8 stores the name in the code cache, and a directory would make builds
  // irreproducible.
  const filename = basename(sourceFile.pathname);
  const script = new Script(Deno.readTextFileSync(sourceFile), { filename, cachedData });
  const module = { exports: {} as Exports };
  script.runInThisContext()(nodeModule, module.exports, module);
  return {
    exports: module.exports,
    storeCode: cachedData === undefined
      ? () => writeAtomically(fileURLToPath(codeFile), script.createCachedData(), { mode: 0o644 })
      : undefined,
  };
}

function readIfExists(file: URL): Uint8Array | undefined {
  try {
    return Deno.readFileSync(file);
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return undefined;
    throw error;
  }
}

/**
 * Node modules that are imported eagerly. {@linkcode nodeModule} cannot wrap them for lazy loading, because
 * they are classes or their methods need the module itself as `this`.
 */
const LOADED: Readonly<Record<string, unknown>> = { "node:events": EventEmitter, "node:process": process };

/**
 * Returns a Node module that is loaded lazily, when one of its exports is first used. This saves time, because most commands need
 * only a few of the modules that their libraries import.
 */
function nodeModule(id: string): unknown {
  if (Object.hasOwn(LOADED, id)) return LOADED[id];
  let module: object | undefined;
  const get = (_: unknown, name: string | symbol) => {
    module ??= process.getBuiltinModule(id)!;
    return Reflect.get(module, name);
  };
  // Return an object that inherits from the lazy-loading proxy, not the proxy itself. esbuild's `__toESM`
  // copies a module's own properties, of which the proxy has none, but it does keep the prototype.
  return Object.create(new Proxy({}, { get }));
}
