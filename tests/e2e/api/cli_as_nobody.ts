import "../../../cli/commands/workloads/list.ts";
import { main } from "../../../cli/mod.ts";
import { openCLibrary } from "../../../runtime/deno/c_library.ts";

/**
 * Runs `hypercore list` as the user nobody. Root starts it and loads the modules, because other users may be unable to read the
 * repository and Deno's cache.
 */

const NOBODY = 65534;

const { symbols } = openCLibrary({
  setgroups: { parameters: ["usize", "pointer"], result: "i32" },
  setgid: { parameters: ["u32"], result: "i32" },
  setuid: { parameters: ["u32"], result: "i32" },
});
if (symbols.setgroups(0n, null) !== 0 || symbols.setgid(NOBODY) !== 0 || symbols.setuid(NOBODY) !== 0) {
  throw new Error('Cannot become user "nobody": this process is not root');
}
Deno.exit(await main());
