/**
 * Main module of the bundle that tools/build.sh creates. Runs the smallest program that has the command: a small program
 * (small_programs.ts), or `commands.js` with all commands but the agent, or `agent.js`. Each is an ES module, so Deno caches its
 * compiled code.
 */

import { runCommonJs } from "../runtime/deno/lazy_modules.ts";
import { lightModule } from "../runtime/deno/light_modules.ts";
import { LIGHT_TIMERS } from "../runtime/deno/light_timers.ts";
import { nodeModule } from "../runtime/deno/modules.ts";
import type { SmallMain } from "./small_main.ts";
import { smallProgramOf } from "./small_programs.ts";

/** The module for which the programs of commands have a substitute (runtime/deno/light_decoder.ts). */
const DECODER = "@exodus/bytes/encoding-lite.js";

// The bundler leaves an import of a computed URL as it is.
const load = (file: string) => import(new URL(file, import.meta.url).href);

// The proxy and the helper of sandboxes start through this module too, because a compiled executable cannot run
// any other script. These imports never return.
if (Deno.args[0] === "proxy-process") await load("proxy.js");
if (Deno.args[0] === "sandbox-helper") await load("sandbox_helper.js");
// `cluster` is an alias of `agent`.
if (["agent", "cluster"].includes(Deno.args[0])) {
  const { default: program } = await load("agent.js");
  Deno.exit(await runCommonJs<typeof import("./mod.ts")>(program, nodeModule).main());
}
const { default: program, decoder, settingNames } = await load(
  `${smallProgramOf(Deno.args) ?? "commands"}.js`,
);
const { main } = runCommonJs<{ main: SmallMain }>(program, lightModule, {
  timers: LIGHT_TIMERS,
  packages: {
    [DECODER]: () => runCommonJs(decoder, lightModule, { timers: LIGHT_TIMERS }),
    // The streams of tar-stream need the event "newListener", which the substitute for Node's class lacks.
    "events-universal": () => nodeModule("node:events"),
  },
});
Deno.exit(await main(settingNames));
