import { pem } from "../../../agent/cluster/peer/certificate.ts";
import { makeCertificate, makeKey } from "../../../agent/cluster/peer/make_certificate.ts";

import { openProxy } from "../../../agent/proxy/mod.ts";
import { collectGarbage } from "./collect_garbage.ts";

/** Options of the measured proxy process. */
export interface CertificatesProcessOptions {
  port: number;
  /** Number of certificates that the proxy gets, for `0.test`, `1.test` and so on. */
  certificates: number;
  /** Number of certificates that are created: the same for all measured processes, because this needs memory too. */
  created: number;
}

/** Number of names in the second certificate of a chain, which gives it the size of a common intermediate certificate. */
const INTERMEDIATE_NAMES = 40;
const DAY_MS = 86_400_000;

// Runs a proxy with one worker and prints a line when it has the certificates. Argument: the options as JSON.
const { port, certificates, created } = JSON.parse(Deno.args[0]) as CertificatesProcessOptions;
const [notBefore, notAfter] = [-DAY_MS, DAY_MS].map((ms) => new Date(Date.now() + ms));
const issue = (key: Uint8Array, names: string[]) =>
  pem("CERTIFICATE", makeCertificate({ key, names, notBefore, notAfter }));
const intermediate = issue(
  makeKey(),
  Array.from({ length: INTERMEDIATE_NAMES }, (_, i) => `${i}.intermediate.test`),
);
const log = { debug() {}, info() {}, warn: console.error, error: console.error };
const proxy = await openProxy({ bindHosts: ["127.0.0.1"], workers: 1, httpsPort: port, log });
const upstream = { kind: "tcp", hostname: "127.0.0.1", port: 1 } as const;
await proxy.apply([{ id: "app", aliases: [], hostPort: port, upstream }]);
const all = Array.from({ length: created }, (_, i) => {
  const key = makeKey(), name = `${i}.test`;
  return { names: [name], cert: issue(key, [name]) + intermediate, key: pem("PRIVATE KEY", key) };
});
await proxy.setCertificates(all.slice(0, certificates));
// What remains of the main thread is not a cost of the worker.
await collectGarbage();
console.log("ready");
