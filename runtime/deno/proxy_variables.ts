/**
 * Prevents HTTP_PROXY, NO_PROXY and similar environment variables from affecting connections within this
 * machine.
 *
 * Deno reads these variables when it creates an HTTP client. It uses a proxy for loopback addresses too, and
 * applies NO_PROXY even to a client with an explicit `proxy`. This file can be removed when Deno does
 * neither.
 *
 * @module
 */

import { outboundEnvironment, PROXY_VARIABLES } from "../lib/proxy_settings.ts";

/** Environment variables that list the hosts to reach without a proxy. */
const NO_PROXY = ["NO_PROXY", "no_proxy"];

/**
 * Returns a client for `fetch` that always connects to `address`, regardless of the request's URL and of
 * proxy variables.
 */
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
 * Normalizes this process's proxy variables, so that `fetch` and child processes interpret them as
 * `proxySettingsOf` does, and reach loopback addresses without a proxy. Call this before the first `fetch`.
 * Throws `invalid` for a proxy setting that Deno would silently ignore.
 */
export function applyProxySettings(): void {
  const variables = outboundEnvironment();
  for (const name of PROXY_VARIABLES) Deno.env.delete(name);
  for (const [name, value] of Object.entries(variables)) Deno.env.set(name, value);
}
