import type { LoggedRequest } from "../telemetry/access_log.ts";
import { type Authority, parseAuthority } from "../routing/authority.ts";
import type { ClientInfo, WorkerContext } from "../context.ts";
import { TOKEN } from "../http1/bytes.ts";
import { HOP_FIELD } from "../http1/fields.ts";
import { forwardingFields } from "../http1/rewrite.ts";
import { isForwarding, requestOrigin } from "./head.ts";
import { HttpError } from "../http_error.ts";
import { candidates } from "../routing/route_table.ts";
import type { ChosenRoute } from "../routing/replica_set.ts";
import { checkPrivateName } from "../rules/private_names.ts";
import type { Upstream } from "../types.ts";
import { keyOf } from "../upstream/pool.ts";
import type { HeaderField } from "./hpack.ts";
import type { RequestRouter } from "./passthrough_core.ts";

/** Header fields that are not forwarded: hop-by-hop fields, and fields that the proxy sets itself. */
const DROPPED = new Set([
  ...["connection", "keep-alive", "proxy-connection", "transfer-encoding", "upgrade", "proxy-authorization"],
  ...["host", HOP_FIELD],
]);
const NO_HEADERS = new Headers();

export interface PassthroughRouterOptions {
  context: Pick<WorkerContext, "routes" | "clients" | "isTrustedProxy" | "areProxiesUnknown">;
  client: ClientInfo;
  /** The route that the first request on this HTTP/2 connection has selected. */
  route: Pick<ChosenRoute, "id" | "replica">;
  /** The workload endpoint to which the proxy passes this HTTP/2 connection through. */
  upstream: Upstream;
}

/**
 * Routes the requests of a connection that is passed through to one workload: refuses requests for other workloads,
 * and adds the forwarding fields that identify the client.
 */
export class PassthroughRouter implements RequestRouter {
  /** Forwarding fields of the last request, reused for the next request to the same host. */
  #forwarding: { host: string; fields: HeaderField[] } = { host: "", fields: [] };

  constructor(private readonly options: PassthroughRouterOptions) {}

  route(fields: readonly HeaderField[]): HeaderField[] | undefined {
    const host = authorityOf(fields);
    const authority = parseAuthority(host);
    if (!fields.every(isWellFormed)) throw new HttpError(400, "malformed header field");
    const { context, client } = this.options;
    checkPrivateName(authority, { context, client, fields: () => new Map(forwardingHeaders(fields)) });
    if (!this.#isHere(authority)) return undefined;
    const isPseudo = ([name]: HeaderField) => name.startsWith(":");
    return [
      ...fields.filter((field) => isPseudo(field) && field[0] !== ":authority" && field[0] !== ":scheme"),
      // Always "http", because the connection to the workload has no TLS, and some servers reject a scheme
      // that does not match the connection.
      [":scheme", "http"],
      [":authority", host],
      ...fields.filter((field) => !isPseudo(field) && !DROPPED.has(field[0]) && !isForwarding(field[0])),
      ...(client.mayBeProxy ? this.#forwardingOf(host, fields) : this.#directForwarding(host)),
    ];
  }

  /**
   * Reports whether the connection's upstream still serves the workload. Throws {@linkcode HttpError} if the
   * request is for another workload or for none.
   */
  #isHere(authority: Authority): boolean {
    const { context: { routes }, client: { hostPort }, route: { id, replica }, upstream } = this.options;
    const found = routes.lookup(hostPort, authority);
    // If the service is temporarily unavailable, return false. That makes the client reconnect, and the
    // request then waits for the service on the new connection.
    if (!found && routes.outage(hostPort, authority)?.isSwitching) return false;
    if (!found) throw routes.refusal(hostPort, authority, Date.now());
    const service = found.replica?.service;
    const route = service?.replicas.find((each) => each.route.id === id)?.route ?? found;
    // This HTTP/2 connection is passed through to one replica, which has since been removed from the service.
    // The client must reconnect to reach another replica.
    if (route.id !== id && service !== undefined && service.id === replica?.service.id) return false;
    if (route.id !== id) throw new HttpError(421, "the connection belongs to another workload");
    return candidates(route).some((candidate) => keyOf(candidate) === keyOf(upstream));
  }

  #directForwarding(host: string): readonly HeaderField[] {
    if (this.#forwarding.host !== host) {
      this.#forwarding = { host, fields: this.#forwardingOf(host, []) };
    }
    return this.#forwarding.fields;
  }

  #forwardingOf(host: string, fields: readonly HeaderField[]): HeaderField[] {
    const headers = forwardingHeaders(fields);
    return forwardingFields(requestOrigin(headers, host, this.options), host).trimEnd().split("\r\n")
      .map((line) => {
        const colon = line.indexOf(":");
        return [line.slice(0, colon).toLowerCase(), line.slice(colon + 2)];
      });
  }
}

/** Returns the properties of a request for the access log. */
export function loggedFields(
  fields: readonly HeaderField[],
  options: { context: Pick<WorkerContext, "isTrustedProxy" | "areProxiesUnknown">; client: ClientInfo },
): LoggedRequest {
  const valueOf = (wanted: string) => fields.find(([name]) => name === wanted)?.[1] ?? "";
  const host = authorityOf(fields);
  return {
    clientAddress: requestOrigin(forwardingHeaders(fields), host, options).clientAddress,
    host,
    method: valueOf(":method"),
    target: valueOf(":path"),
    protocol: "HTTP/2.0",
    referer: valueOf("referer"),
    userAgent: valueOf("user-agent"),
  };
}

/** Returns the well-formed fields of a request that identify its client. */
export function forwardingHeaders(fields: readonly HeaderField[]): Headers {
  const given = fields.filter((field) => isForwarding(field[0]) && isWellFormed(field));
  return given.length === 0 ? NO_HEADERS : new Headers(given.map(([name, value]) => [name, value]));
}

/** Returns the requested host (RFC 9113 §8.3.1); an empty string if there is none. */
export function authorityOf(fields: readonly HeaderField[]): string {
  const valueOf = (wanted: string) => fields.find(([name]) => name === wanted)?.[1];
  return valueOf(":authority") ?? valueOf("host") ?? "";
}

/**
 * Reports whether a header field can be converted to HTTP/1.1 without header injection. The name must be in
 * lower case (RFC 9113 §8.2.1), because the list of dropped fields is matched in lower case.
 */
function isWellFormed([name, value]: HeaderField): boolean {
  const start = name.startsWith(":") ? 1 : 0;
  for (let i = start; i < name.length; i++) {
    const code = name.charCodeAt(i);
    if (TOKEN[code] !== 1 || (code >= 65 && code <= 90)) return false;
  }
  return name.length > start && !/[\r\n\0]/.test(value);
}
