/**
 * Runs bundled programs without loading the Node modules that they import but do not use. Each takes long to load,
 * together with the dozens of modules that it imports. This file can be removed when loading them is cheap.
 *
 * @module
 */

import { nodeModule } from "./modules.ts";

/** A bundle in CommonJS format, as tools/build.sh wraps it. */
export type CommonJsProgram = (
  require: (id: string) => unknown,
  exports: object,
  module: object,
  timers?: object,
) => void;

interface Substitutes {
  /** `setTimeout` and `clearTimeout`. */
  timers?: object;
  /** Loads each package that the bundle leaves out. */
  packages?: Readonly<Record<string, () => unknown>>;
}

/** Runs a bundle and returns its exports. `builtIn` returns the Node modules that the bundle imports. */
export function runCommonJs<Exports>(
  program: CommonJsProgram,
  builtIn: (id: string) => unknown,
  { timers, packages = {} }: Substitutes = {},
): Exports {
  const require = (id: string) => {
    if (id.startsWith("node:")) return builtIn(id);
    if (Object.hasOwn(packages, id)) return packages[id]();
    // Libraries test for optional packages by catching this error, as `ws` does for `bufferutil`. Node's `require` would search
    // the directories above the bundle, and other users may write to those.
    throw new Error(`Cannot load "${id}": it is not part of the bundle`);
  };
  const module = { exports: {} };
  program(require, module.exports, module, timers);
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
  // The result inherits from the lazy-loading proxy, and is not the proxy itself. `__toESM` copies a
  // module's own properties, of which the proxy has none, but it does keep the prototype.
  // It is a function, because some modules are, such as `node:assert` and the class `node:events`.
  const call = function (...args: unknown[]) {
    const real = nodeModule(id) as (...args: unknown[]) => unknown;
    return new.target ? Reflect.construct(real, args, new.target) : real(...args);
  };
  // A bound function has no `prototype` of its own, which would hide that of the module.
  return Object.setPrototypeOf(call.bind(null), new Proxy({}, { get }));
}
