/**
 * Runs bundled programs without loading the Node modules that they import but do not use. Deno compiles such a
 * module from its source at every start. This file can be removed when loading them is cheap.
 *
 * @module
 */

import { nodeModule } from "./modules.ts";

/** A bundle in CommonJS format, as tools/build.sh wraps it. */
export type CommonJsProgram = (require: (id: string) => unknown, exports: object, module: object) => void;

/** Runs a bundle and returns its exports. `require` returns the Node modules that the bundle imports. */
export function runCommonJs<Exports>(program: CommonJsProgram, require: (id: string) => unknown): Exports {
  const module = { exports: {} };
  program(require, module.exports, module);
  return module.exports as Exports;
}

/**
 * Returns a Node module that is loaded when one of its exports is first used. `substitutes` replace the exports
 * of the same name, and using them loads nothing.
 */
export function lazyModule(id: string, substitutes: object = {}): unknown {
  let module: object | undefined;
  const get = (_: unknown, name: string | symbol) => {
    if (Object.hasOwn(substitutes, name)) return Reflect.get(substitutes, name);
    // esbuild's `__toESM` asks every module for this mark, which Node's modules do not have.
    if (name === "__esModule") return undefined;
    module ??= nodeModule(id)!;
    return Reflect.get(module, name);
  };
  // Return an object that inherits from the lazy-loading proxy, not the proxy itself. `__toESM` copies a
  // module's own properties, of which the proxy has none, but it does keep the prototype.
  return Object.create(new Proxy({}, { get }));
}
