/**
 * Connections through an HTTP proxy. Only `fetch` follows HTTPS_PROXY in Deno, so callers of `node:tls` open the
 * tunnel themselves. This file can be removed when no caller needs `node:tls` to reach other networks.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import net, { isIP } from "node:net";
import { unescape } from "node:querystring";
import { isInNetwork } from "../lib/cidr.ts";
import { reasonOf } from "../lib/errors.ts";
import { bareHost } from "../lib/hosts.ts";
import { proxySettingsOf } from "../lib/proxy_settings.ts";
import { opened } from "./tls_connect.ts";

/** Maximum size of the header of a proxy's response, in bytes. */
const MAX_HEAD_BYTES = 16 << 10;

/**
 * Returns the HTTP proxy for connecting to a server. Returns undefined if the server is on this machine,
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
    const credentials = Buffer.from(unescape(`${proxy.username}:${proxy.password}`)).toBase64();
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
  return isInNetwork(host, entry);
}
