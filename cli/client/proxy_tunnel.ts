import { Buffer } from "node:buffer";
import net, { BlockList, isIP } from "node:net";
import { unescape } from "node:querystring";
import { opened } from "../../agent/api/tls/api_session.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";
import { bareHost } from "../../runtime/lib/hosts.ts";
import { proxySettingsOf } from "../../runtime/lib/proxy_settings.ts";

/** Maximum size of the header of a proxy's response, in bytes. */
const MAX_HEAD_BYTES = 16 << 10;

/**
 * Returns the HTTP proxy for connecting to an agent's API. Returns undefined if the API is on this machine,
 * does not use TLS, or matches NO_PROXY. `ownAddresses` are this machine's IP addresses. Throws `invalid` for
 * an invalid proxy variable.
 */
export function proxyFor(
  url: URL,
  { env, ownAddresses }: { env: Record<string, string>; ownAddresses: readonly string[] },
): URL | undefined {
  if (url.protocol !== "https:") return undefined;
  const { https, direct = [] } = proxySettingsOf(env) ?? {};
  const host = bareHost(url);
  return [...direct, ...ownAddresses, "0.0.0.0", "::"].some((entry) => covers(entry, host))
    ? undefined
    : https;
}

/** Opens a TCP connection to the host and port of an HTTPS URL through a proxy (RFC 9110 §9.3.6). Throws an Error with the reason. */
export async function openTunnel(url: URL, proxy: URL): Promise<net.Socket> {
  const target = `${url.hostname}:${url.port || 443}`;
  try {
    if (proxy.protocol !== "http:") throw new Error("only proxy URLs that begin with http:// are supported");
    const socket = net.connect({ host: bareHost(proxy), port: Number(proxy.port || 80) });
    const credentials = Buffer.from(unescape(`${proxy.username}:${proxy.password}`)).toString("base64");
    const authorization = proxy.username === "" ? "" : `Proxy-Authorization: Basic ${credentials}\r\n`;
    socket.write(`CONNECT ${target} HTTP/1.1\r\nHost: ${target}\r\n${authorization}\r\n`);
    readResponse(socket);
    return await opened(socket, "tunnel");
  } catch (cause) {
    throw new Error(
      `the proxy ${proxy.host} cannot connect to that address (${reasonOf(cause)}); ` +
        `correct HTTPS_PROXY, or add ${bareHost(url)} to NO_PROXY`,
      { cause },
    );
  }
}

/**
 * Reads a proxy's response to CONNECT. Emits `tunnel` on the socket if the proxy accepts, and destroys the
 * socket otherwise. No data can follow the response, because in TLS the client speaks first.
 */
function readResponse(socket: net.Socket): void {
  let head = "";
  socket.on("data", function read(bytes: Buffer) {
    head += bytes.toString("latin1");
    if (!/\r?\n\r?\n/.test(head) && head.length < MAX_HEAD_BYTES) return;
    socket.off("data", read);
    const status = /^HTTP\/1\.\d (\d{3})/.exec(head)?.[1];
    if (status?.startsWith("2")) socket.emit("tunnel");
    else socket.destroy(new Error(status === undefined ? "it does not speak HTTP" : `status ${status}`));
  });
}

/**
 * Reports whether an entry of the NO_PROXY list (`ProxySettings.direct`) matches a host name or an IP
 * address.
 */
function covers(entry: string, host: string): boolean {
  if (isIP(host) === 0) return entry === "*" || host === entry || host.endsWith(`.${entry}`);
  const [family, bits] = isIP(host) === 4 ? ["ipv4", 32] as const : ["ipv6", 128] as const;
  const [address, prefix = `${bits}`] = entry.split("/");
  if (isIP(address) !== isIP(host) || !/^\d+$/.test(prefix) || Number(prefix) > bits) return false;
  const network = new BlockList();
  network.addSubnet(address, Number(prefix), family);
  return network.check(host, family);
}
