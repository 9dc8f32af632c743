/**
 * A simulated operating system below unchanged code: clocks, randomness, files and sockets. It replaces globals for good, so a
 * simulation needs a Deno process of its own. Give that no permission to write, listen or run programs: I/O that is not simulated then
 * fails, and cannot make a run depend on the real machine.
 */

import { installClock } from "./clock.ts";
import { installFiles } from "./files.ts";
import { installImports } from "./imports.ts";
import { installDigest, installRandom } from "./random.ts";
import { installSockets } from "./sockets.ts";
import { installTls } from "./tls.ts";

/** Installs the simulated system. The code that is to run on it must be imported afterwards. */
export function installOs(seed: number): void {
  installRandom(seed);
  installDigest();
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
