/**
 * Runs `agent.script` of the bundle for the command `agent`. Other commands run the smaller `commands.script`,
 * which does not contain the agent. The first successful run of each command caches the compiled code, so that
 * later runs start faster.
 */

import { runCompiled } from "../runtime/deno/compiled_program.ts";
import { checkCode } from "./exit.ts";

const [word = ""] = Deno.args;
// `cluster` is an alias of `agent`.
const isAgent = ["agent", "cluster"].includes(word);
const command = isAgent ? "agent" : /^[a-z][a-z-]{0,31}$/.test(word) ? word : "hypercore";

/** Runs the command line of this process. Returns the exit code. */
export async function main(): Promise<number> {
  const { exports, storeCode } = loadScript();
  const code = await exports.main({ onReady: storeCode });
  // `check` reports warnings and failures of the cluster with 1 and 2.
  const hasSucceeded = code === 0 || (word === "check" && code !== checkCode.unknown);
  // Ignore errors from caching: the command has succeeded even if the disk is full, or if `uninstall` has
  // removed this directory.
  if (!isAgent && hasSucceeded) await storeCode?.().catch(() => {});
  return code;
}

/** Returns the keys that a configuration file may contain. tools/build.sh writes them into the small programs. */
export function settingNames(): Promise<Set<string>> {
  return loadScript().exports.settingNames();
}

function loadScript() {
  const { exports, storeCode } = runCompiled<typeof import("./mod.ts")>(
    new URL(isAgent ? "agent.script" : "commands.script", import.meta.url),
    new URL(`${command}.code`, import.meta.url),
  );
  // Whether to cache the compiled code. A compiled executable cannot, because its files are read-only. With
  // `--help` the cache would be useless, because none of the command's code gets compiled.
  const isStored = !Deno.build.standalone && !Deno.args.includes("--help") && !Deno.args.includes("-h");
  return { exports, storeCode: isStored ? storeCode : undefined };
}
