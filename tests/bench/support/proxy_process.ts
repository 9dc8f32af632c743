import { pathToFileURL } from "node:url";
import { openProxy } from "../../../agent/proxy/mod.ts";

// Runs the proxy as in the agent, as a separate process. Arguments: port, upstream port, workers, [cert,
// key]. With $HYPERCORE_WORKERS_OF, the workers are those of the bundle in that directory.
const [port, upstreamPort, workers, certFile, keyFile] = Deno.args;
const log = { debug() {}, info() {}, warn: console.error, error: console.error };
const tls = certFile ? { certFile, keyFile } : undefined;
const bundle = Deno.env.get("HYPERCORE_WORKERS_OF");
const createWorker = bundle
  ? () => new Worker(pathToFileURL(`${bundle}/proxy_worker.js`), { type: "module" })
  : undefined;
const proxy = await openProxy({ bindHosts: ["127.0.0.1"], workers: Number(workers), log, tls, createWorker });
const failures = await proxy.apply([{
  id: "app",
  aliases: [],
  hostPort: Number(port),
  upstream: { kind: "tcp", hostname: "127.0.0.1", port: Number(upstreamPort) },
}]);
if (failures.length > 0) throw new Error(`Cannot open port "${port}": ${failures[0].reason}`);
const stopped = Promise.withResolvers<void>();
Deno.addSignalListener("SIGTERM", () => stopped.resolve());
await stopped.promise;
await proxy[Symbol.asyncDispose]();
Deno.exit(0);
