/**
 * Keeps HTTP_PROXY, NO_PROXY and similar variables away from connections within this machine.
 *
 * Deno reads them when it creates an HTTP client. It uses a proxy for loopback addresses too, and applies NO_PROXY even to a client
 * with an explicit `proxy`. This file can be removed when it does neither.
 *
 * @module
 */

/** Variables with the hosts that need no proxy. The first one that is set counts. */
const NO_PROXY = ["NO_PROXY", "no_proxy"];
const LOOPBACK = "localhost,127.0.0.0/8,::1";

/** Returns a client for `fetch` that connects to one address, whatever the URL and the environment say. */
export function directHttpClient(
  address: { hostname: string; port: number },
  options: Pick<Deno.CreateHttpClientOptions, "http1" | "http2"> = {},
): Deno.HttpClient {
  using restore = new DisposableStack();
  for (const name of NO_PROXY) {
    const value = Deno.env.get(name);
    if (value === undefined) continue;
    Deno.env.delete(name);
    restore.defer(() => Deno.env.set(name, value));
  }
  return Deno.createHttpClient({ ...options, proxy: { transport: "tcp", ...address } });
}

/** Makes this process reach registries and webhooks on loopback without a proxy, as Docker does. Call it before the first `fetch`. */
export function bypassProxyForLoopback(): void {
  const hosts = NO_PROXY.map((name) => Deno.env.get(name)).find(Boolean);
  Deno.env.set("NO_PROXY", hosts === undefined ? LOOPBACK : `${hosts},${LOOPBACK}`);
}
