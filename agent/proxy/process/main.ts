// Entry point of the proxy process, which sandbox.ts starts.

import { returnFreeMemory } from "../../../runtime/deno/free_memory.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { openProxy } from "../mod.ts";
import { ProxyHost } from "./host.ts";
import { OWN_DIRECTORY, SOCKET_FILE, STAT_FILE } from "./protocol.ts";

const host = new ProxyHost({
  connect: () => Deno.connect({ transport: "unix", path: `${OWN_DIRECTORY}/${SOCKET_FILE}` }),
  isAbandoned() {
    try {
      return !Deno.statSync(`${OWN_DIRECTORY}/${STAT_FILE}`).isFile;
    } catch (error) {
      return error instanceof Deno.errors.NotFound;
    }
  },
  async openProxy(options) {
    const proxy = await openProxy(options);
    setTimeout(returnFreeMemory);
    return proxy;
  },
});
Deno.addSignalListener("SIGTERM", () => host.end("it was told to stop"));
// Log unhandled rejections and keep running. If the proxy exited while no agent is running, nothing would
// restart it.
addEventListener("unhandledrejection", (event) => {
  event.preventDefault();
  host.log.error("unexpected error in the proxy", { reason: reasonOf(event.reason) });
});
console.error(await host.run());
Deno.exit();
