import { runCompiled } from "../runtime/deno/compiled_program.ts";

/**
 * Main module of the bundle that tools/build.sh creates. Runs `agent.script` for the command `agent`. All
 * other commands run the smaller `commands.script`, which does not contain the agent. The first successful
 * run of each command caches the compiled code, so that later runs start faster.
 */
const [word = ""] = Deno.args;
// The proxy starts through this module too, because a compiled executable cannot run any other script. The
// import never returns.
if (word === "proxy-process") await import(new URL("proxy.js", import.meta.url).href);
// `cluster` is an alias of `agent`.
const isAgent = ["agent", "cluster"].includes(word);
const command = isAgent ? "agent" : /^[a-z][a-z-]{0,31}$/.test(word) ? word : "hypercore";
const program = runCompiled<typeof import("./mod.ts")>(
  new URL(isAgent ? "agent.script" : "commands.script", import.meta.url),
  new URL(`${command}.code`, import.meta.url),
);
// Whether to cache the compiled code. A compiled executable cannot, because its files are read-only. With
// `--help` the cache would be useless, because none of the command's code gets compiled.
const isStored = !Deno.build.standalone && !Deno.args.includes("--help") && !Deno.args.includes("-h");
const storeCode = isStored ? program.storeCode : undefined;
const code = await program.exports.main({ onReady: storeCode });
// Ignore errors from caching: the command has succeeded even if the disk is full, or if `uninstall` has
// removed this directory.
if (!isAgent && code === 0) await storeCode?.().catch(() => {});
Deno.exit(code);
