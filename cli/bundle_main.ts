import { runCompiled } from "../runtime/deno/compiled_program.ts";

/**
 * Main module of the bundle that tools/build.sh creates. Runs `agent.js` for the command `agent`, and the smaller `commands.js`,
 * which does not contain the agent, for all other commands. The build creates V8's code cache for `commands.js`. The first start of
 * the agent creates the cache for `agent.js`.
 */
// `cluster` is an alias of `agent`.
const name = ["agent", "cluster"].includes(Deno.args[0]) ? "agent" : "commands";
const file = (extension: string) => new URL(`./${name}.${extension}`, import.meta.url);
const { exports, storeCode } = runCompiled<typeof import("./mod.ts")>(file("js"), file("code"));
const code = await exports.main({ onReady: storeCode });
if (name === "commands") await storeCode?.();
Deno.exit(code);
