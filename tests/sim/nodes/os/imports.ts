import assert from "node:assert/strict";
import { registerHooks } from "node:module";
import { Process } from "./scheduler.ts";

const HERE = new URL(".", import.meta.url).href;
/** Taken before the simulated files replace it. */
const readRealFile = Deno.readTextFileSync;

/** Modules that are replaced as a whole, because their named exports cannot be assigned. */
const SUBSTITUTES: Record<string, string> = {
  "node:crypto": "node_crypto.ts",
  "node:fs": "node_fs.ts",
  "node:fs/promises": "node_fs_promises.ts",
  "../../runtime/trees/foreign_trees.ts": "foreign_trees.ts",
  "./foreign_trees.ts": "foreign_trees.ts",
};

/** URLs of the modules that have been imported. */
const loaded = new Set<string>();

/** Gives the substitutes to the modules that are imported from now on. */
export function installImports(): void {
  registerHooks({
    resolve(specifier, context, next) {
      const { parentURL = "" } = context;
      if (!parentURL.endsWith(".ts") || parentURL.startsWith(HERE)) return next(specifier, context);
      const resolved = next(specifier in SUBSTITUTES ? HERE + SUBSTITUTES[specifier] : specifier, context);
      const isLate = Process.running && resolved.url.endsWith(".ts") && !loaded.has(resolved.url);
      assert(!isLate, `${resolved.url} is first imported during the run`);
      loaded.add(resolved.url);
      return resolved;
    },
  });
}

/** Loads all that the loaded modules import dynamically. During a run, the real disk would decide which of two imports ends first. */
export async function loadDynamicImports(): Promise<void> {
  for (const url of loaded) {
    if (!url.endsWith(".ts")) continue;
    for (const [, specifier] of readRealFile(new URL(url)).matchAll(/\bimport\(\s*"([^"]+)"/g)) {
      const target = specifier.startsWith(".") ? new URL(specifier, url).href : specifier;
      loaded.add(target);
      await import(target);
    }
  }
}
