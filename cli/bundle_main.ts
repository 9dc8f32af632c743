/**
 * Main module of the bundle that tools/build.sh creates. Runs the smallest program that has the command:
 * `everyday.js` (everyday.ts), or else a script (bundle_script.ts).
 */

import { runCommonJs } from "../runtime/deno/lazy_modules.ts";
import { lightModule } from "../runtime/deno/light_modules.ts";

/** The commands of everyday.ts. tools/launcher.sh names them too. */
const EVERYDAY = ["list", "ps", "logs", "exec"];
/** The module for which everyday.js has a substitute (runtime/deno/light_decoder.ts). */
const DECODER = "@exodus/bytes/encoding-lite.js";

// The bundler leaves an import of a computed URL as it is.
const load = (file: string) => import(new URL(file, import.meta.url).href);
const script = (): Promise<typeof import("./bundle_script.ts")> => load("script.js");

const [word = ""] = Deno.args;
// The proxy starts through this module too, because a compiled executable cannot run any other script. The
// import never returns.
if (word === "proxy-process") await load("proxy.js");
if (EVERYDAY.includes(word)) {
  const { default: program, decoder } = await load("everyday.js");
  const { main } = runCommonJs<typeof import("./everyday.ts")>(
    program,
    (id) => id === DECODER ? runCommonJs(decoder, lightModule) : lightModule(id),
  );
  Deno.exit(await main(async () => (await script()).settingNames()));
}
Deno.exit(await (await script()).main());
