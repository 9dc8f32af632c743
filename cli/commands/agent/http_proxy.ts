import { parseEnv } from "node:util";
import {
  directHosts,
  PROXY_VARIABLES,
  type ProxySettings,
  proxySettingsOf,
  proxyVariables,
} from "../../../runtime/lib/proxy_settings.ts";
import { orUsageError } from "../../parse/values.ts";

/** Returns the proxy settings of an environment; undefined if it names no proxy. Throws {@linkcode UsageError}. */
export function checkedProxy(env: Record<string, string | undefined>): ProxySettings | undefined {
  return orUsageError(() => proxySettingsOf(env));
}

/**
 * Whether the agent's settings file configures an HTTP proxy. An empty variable counts, because it explicitly
 * means no proxy.
 */
export function hasProxy(settings: string): boolean {
  return Object.keys(parseEnv(settings)).some((name) =>
    PROXY_VARIABLES.includes(name) && !/^no_/i.test(name)
  );
}

/**
 * Adds an HTTP proxy to the text of the agent's settings file, unless one is already configured. The proxy's
 * URL can contain a password, so it must not go into the systemd unit, whose variables `systemctl show`
 * prints to every user.
 */
export function withProxy(settings: string, proxy: ProxySettings | undefined): string {
  if (proxy === undefined || hasProxy(settings)) return settings;
  const comment =
    "# Proxy for registries, certificate authorities, webhooks and offsite backups. Workloads do not get it.";
  // Keep the hosts that the administrator has already listed in NO_PROXY.
  const direct = directHosts(parseEnv(settings));
  const merged = { ...proxy, direct: [...new Set([...direct, ...proxy.direct])] };
  return `${settings.trimEnd()}\n\n${comment}\n${assignments(merged)}`;
}

/** Returns lines that set the variables of a proxy, for systemd and for a shell. */
export function assignments(proxy: ProxySettings): string {
  return Object.entries(proxyVariables(proxy)).map(([name, value]) => `${name}='${value}'\n`).join("");
}

/** Returns the host and port of a proxy, without its credentials. */
export function proxyName({ http, https }: ProxySettings): string {
  return (https ?? http)!.host;
}
