import { isLoopback } from "../../../runtime/lib/hosts.ts";
import { PROXY_VARIABLES, type ProxySettings } from "../../../runtime/lib/proxy_settings.ts";
import type { Io } from "../../io.ts";
import { installedSettings } from "../../options/settings.ts";
import { checkedProxy } from "../agent/http_proxy.ts";
import type { SshLogin } from "../../client/ssh_login.ts";

/**
 * Returns the HTTP proxy settings for a new node. In order of preference, they come from the ssh login on
 * that machine (sudo would drop them), this command's environment, or this machine's agent. The last two are
 * skipped if the proxy is on loopback. Throws if a variable is invalid.
 */
export async function proxyForNode(
  login: Pick<SshLogin, "run">,
  { io, signal }: { io: Io; signal?: AbortSignal },
): Promise<ProxySettings | undefined> {
  const values = PROXY_VARIABLES.map((name) => `"$${name}"`).join(" ");
  const line = await login.run(`printf '=%s\\t' ${values}; echo .`, { signal });
  const there = line.split("\t").map((value, index) => [PROXY_VARIABLES[index], value.slice(1)]);
  const isShared = (proxy: ProxySettings | undefined) =>
    proxy !== undefined &&
    ![proxy.http, proxy.https].some((url) => url && isLoopback(url.hostname.replace(/[[\]]/g, "")));
  return checkedProxy(Object.fromEntries(there)) ??
    [io.environment(), installedSettings(io)].map(checkedProxy).find(isShared);
}
