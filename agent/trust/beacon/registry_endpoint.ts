import { formatHostPort } from "../../../runtime/lib/hosts.ts";
import type { RegistryEndpoint } from "../../config.ts";

/**
 * Parses the URL of a beacon registry: `http://…`, `https://…` or `tcp://host:port`. Throws an Error if the
 * URL is invalid.
 */
export function parseRegistryEndpoint(text: string): RegistryEndpoint {
  const shown = text.slice(0, 200);
  if (!URL.canParse(text)) throw new Error(`"${shown}" is not a URL`);
  const { protocol, hostname, port, username, password, pathname, search, hash, origin } = new URL(text);
  if (username !== "" || password !== "" || search !== "" || hash !== "") {
    throw new Error(`"${shown}" has more than scheme, host, port and path`);
  }
  if (protocol === "http:" || protocol === "https:") {
    return { kind: "http", base: origin + pathname.replace(/\/+$/, "") };
  }
  if (protocol !== "tcp:") throw new Error(`"${shown}" must begin with http://, https:// or tcp://`);
  if (hostname === "" || port === "" || port === "0" || (pathname !== "" && pathname !== "/")) {
    throw new Error(`"${shown}" is not tcp://host:port`);
  }
  return { kind: "tcp", host: hostname.replace(/^\[(.*)\]$/, "$1"), port: Number(port) };
}

/** Formats the endpoint of a beacon registry as a URL. */
export function endpointText(endpoint: RegistryEndpoint): string {
  if (endpoint.kind === "http") return endpoint.base;
  const { host, port } = endpoint;
  return `tcp://${formatHostPort({ host, port })}`;
}
