import { once } from "node:events";
import { returnFreeMemory } from "../../runtime/deno/free_memory.ts";
import { directHttpClient } from "../../runtime/deno/proxy_variables.ts";
import { AbortScope } from "../../runtime/lib/async.ts";
import { runCommand } from "../../runtime/lib/command.ts";
import { silentLog } from "../../runtime/lib/log.ts";
import { PAGE_PATHS, Pages } from "../api/http/dashboard.ts";
import { listenApi } from "../api/listener.ts";
import { ApiSession } from "../api/tls/api_session.ts";
import { pem } from "../cluster/peer/certificate.ts";
import { openProxy } from "../proxy/mod.ts";
import { ProxyClient } from "../proxy/process/client.ts";
import { maySandbox, PROXY_VARIABLES, proxyArguments, proxyProgram } from "../proxy/process/sandbox.ts";
import type { Proxy } from "../proxy/types.ts";

const HOST = "127.0.0.1";
/** Request timeout in milliseconds. Long enough for an emulated CPU. */
const TIMEOUT_MS = 60_000;
const HOUR_MS = 3_600_000;

/**
 * Self-tests of the components that depend on how the executable was built, keyed by component name. Each
 * test throws if its component does not work. The tests do not need root, use only the loopback interface,
 * and leave no files behind.
 */
export const BUILD_CHECKS: Readonly<Record<string, () => unknown>> = {
  "C library": () => returnFreeMemory()[Symbol.dispose](),
  "UDP": () => Deno.listenDatagram({ transport: "udp", hostname: HOST, port: 0 }).close(),
  "lazily loaded code": async () => new (await import("../trust/policy/parse.ts")).PolicyParser(),
  "dashboard files": () => Promise.all(PAGE_PATHS.map((path) => new Pages().get(path))),
  "proxy": checkProxy,
  "TLS": askApi,
};

/**
 * Tests the proxy by starting it as an agent does. Without the privileges to sandbox it, tests its main
 * script and a worker separately.
 */
async function checkProxy(): Promise<void> {
  await using stack = new AsyncDisposableStack();
  const stateDir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const fixed = { bindHosts: [HOST], workers: 1 };
  if (await maySandbox()) {
    const proxy = stack.use(new ProxyClient({ stateDir, fixed, log: silentLog }));
    await proxy.open();
    await proxy.commit(() => Promise.resolve());
    return await askProxy(proxy);
  }
  // Check that the proxy program can start. It finds no agent to connect to, and exits successfully.
  const { code, stderr } = await runCommand({
    program: Deno.execPath(),
    args: proxyArguments((await proxyProgram(stateDir)).dir),
    env: { ...Deno.env.toObject(), ...PROXY_VARIABLES },
    timeoutMs: TIMEOUT_MS,
  });
  if (code !== 0) throw new Error(stderr.trim() || `its process exited with code ${code}`);
  await askProxy(stack.use(await openProxy({ ...fixed, log: silentLog })));
}

/** Requests an error page from the proxy. This makes a proxy worker load the code for error pages. */
async function askProxy(proxy: Proxy): Promise<void> {
  const port = freePort();
  await proxy.reserve(port);
  using client = directHttpClient({ hostname: HOST, port });
  using deadline = new AbortScope([], { timeoutMs: TIMEOUT_MS });
  const response = await fetch("http://unknown/", { client, signal: deadline.signal });
  await response.body?.cancel();
  if (response.status !== 404) {
    throw new Error(`a request for an unknown host got the status ${response.status}`);
  }
}

/** Opens an API listener with a new TLS certificate, and calls it with the CLI's client. */
async function askApi(): Promise<void> {
  const { makeCertificate, makeKey } = await import("../cluster/peer/make_certificate.ts");
  const key = makeKey();
  const [notBefore, notAfter] = [-HOUR_MS, HOUR_MS].map((ms) => new Date(Date.now() + ms));
  const certificate = pem("CERTIFICATE", makeCertificate({ key, names: [HOST], notBefore, notAfter }));
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const tls = { certFile: `${dir}/cert.pem`, keyFile: `${dir}/key.pem` };
  await Deno.writeTextFile(tls.certFile, certificate);
  await Deno.writeTextFile(tls.keyFile, pem("PRIVATE KEY", key));
  const { address } = stack.use(
    await listenApi({
      address: { host: HOST, port: 0 },
      tls,
      log: silentLog,
      handler: (_request, response) => response.end(),
    }),
  );
  const session = new ApiSession(new URL(`https://${HOST}:${address.port}`), { ca: certificate });
  stack.defer(() => session.close());
  const stream = await session.request("GET", "/", {}, {});
  using deadline = new AbortScope([], { timeoutMs: TIMEOUT_MS });
  await once(stream.resume(), "end", { signal: deadline.signal });
}

function freePort(): number {
  using listener = Deno.listen({ hostname: HOST, port: 0 });
  return listener.addr.port;
}
