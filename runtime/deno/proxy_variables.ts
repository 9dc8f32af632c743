/**
 * Keeps HTTP_PROXY, NO_PROXY and similar variables away from connections within this machine.
 *
 * Deno reads them when it creates an HTTP client. It uses a proxy for loopback addresses too, and applies NO_PROXY even to a client
 * with an explicit `proxy`. This file can be removed when it does neither.
 *
 * @module
 */

import { outboundEnvironment, PROXY_VARIABLES } from "../lib/proxy_settings.ts";

/** Variables with the hosts that need no proxy. */
const NO_PROXY = ["NO_PROXY", "no_proxy"];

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

/**
 * Makes `fetch` and child processes read this process's variables as `proxySettingsOf` does, and thus reach loopback
 * addresses without a proxy. Call it before the first `fetch`. Throws `invalid` for a proxy that Deno would silently ignore.
 */
export function applyProxySettings(): void {
  const variables = outboundEnvironment();
  for (const name of PROXY_VARIABLES) Deno.env.delete(name);
  for (const [name, value] of Object.entries(variables)) Deno.env.set(name, value);
}
