/**
 * Main module of the bundle that tools/build.sh creates. Runs the smallest program that has the command:
 * a small program (small_programs.ts), or else a script (bundle_script.ts).
 */

import { runCommonJs } from "../runtime/deno/lazy_modules.ts";
import { lightModule } from "../runtime/deno/light_modules.ts";
import type { SmallMain } from "./small_main.ts";
import { smallProgramOf } from "./small_programs.ts";

/** The module for which the small programs have a substitute (runtime/deno/light_decoder.ts). */
const DECODER = "@exodus/bytes/encoding-lite.js";

// The bundler leaves an import of a computed URL as it is.
const load = (file: string) => import(new URL(file, import.meta.url).href);

// The proxy starts through this module too, because a compiled executable cannot run any other script. The
// import never returns.
if (Deno.args[0] === "proxy-process") await load("proxy.js");
const small = smallProgramOf(Deno.args);
if (small !== undefined) {
  const { default: program, decoder, settingNames } = await load(`${small}.js`);
  const { main } = runCommonJs<{ main: SmallMain }>(
    program,
    (id) => id === DECODER ? runCommonJs(decoder, lightModule) : lightModule(id),
  );
  Deno.exit(await main(settingNames));
}
const script: typeof import("./bundle_script.ts") = await load("script.js");
Deno.exit(await script.main());
