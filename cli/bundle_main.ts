import { runCompiled } from "../runtime/deno/compiled_program.ts";

/**
 * Main module of the bundle that tools/build.sh creates. Runs `agent.script` for the command `agent`, and the smaller `commands.script`,
 * which does not contain the agent, for all other commands. The first successful run of each command stores its compiled code.
 */
const [word = ""] = Deno.args;
// A compiled executable can run no other script. This one never returns.
if (word === "proxy-process") await import(new URL("proxy.js", import.meta.url).href);
// `cluster` is an alias of `agent`.
const isAgent = ["agent", "cluster"].includes(word);
const command = isAgent ? "agent" : /^[a-z][a-z-]{0,31}$/.test(word) ? word : "hypercore";
const program = runCompiled<typeof import("./mod.ts")>(
  new URL(isAgent ? "agent.script" : "commands.script", import.meta.url),
  new URL(`${command}.code`, import.meta.url),
);
// The files of a compiled executable are read-only, and the help of a command runs none of its code.
const isStored = !Deno.build.standalone && !Deno.args.includes("--help") && !Deno.args.includes("-h");
const storeCode = isStored ? program.storeCode : undefined;
const code = await program.exports.main({ onReady: storeCode });
// The command has succeeded even if the disk is full, or if it was `uninstall`, which removes this folder.
if (!isAgent && code === 0) await storeCode?.().catch(() => {});
Deno.exit(code);
