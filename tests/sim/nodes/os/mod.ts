/**
 * A simulated operating system below unchanged code: clocks, randomness, files and sockets. It replaces globals for good, so a
 * simulation needs a Deno process of its own. Give that no permission to write, listen or run programs: I/O that is not simulated then
 * fails, and cannot make a run depend on the real machine.
 */

import { registerHooks } from "node:module";
import { installClock } from "./clock.ts";
import { installFiles } from "./files.ts";
import { installRandom } from "./random.ts";
import { Process, scheduler } from "./scheduler.ts";
import { installSockets } from "./sockets.ts";
import { installTls } from "./tls.ts";

const HERE = new URL(".", import.meta.url).href;

/** Modules that are replaced as a whole, because their named exports cannot be assigned. */
const SUBSTITUTES: Record<string, string> = {
  "node:crypto": "node_crypto.ts",
  "node:fs": "node_fs.ts",
  "node:fs/promises": "node_fs_promises.ts",
};

/** Installs the simulated system. The code that is to run on it must be imported afterwards. */
export function installOs(seed: number): void {
  installRandom(seed);
  installClock();
  installFiles();
  installSockets();
  installTls();
  Object.defineProperty(navigator, "hardwareConcurrency", { value: 4 });
  Object.assign(Deno, {
    cwd: () => "/",
    uid: () => 0,
    systemMemoryInfo: () => ({ total: 2 ** 33, available: 2 ** 32 }),
  });
  installImports();
}

function installImports(): void {
  const seen = new Set<string>();
  registerHooks({
    resolve(specifier, context, next) {
      const { parentURL = "" } = context;
      if (!parentURL.endsWith(".ts") || parentURL.startsWith(HERE)) return next(specifier, context);
      const resolved = next(specifier in SUBSTITUTES ? HERE + SUBSTITUTES[specifier] : specifier, context);
      // A dynamic import reads the real disk, which must take no virtual time.
      if (Process.running && !seen.has(resolved.url)) {
        scheduler.holdFor(Promise.resolve().then(() => import(resolved.url)));
      }
      seen.add(resolved.url);
      return resolved;
    },
  });
}
