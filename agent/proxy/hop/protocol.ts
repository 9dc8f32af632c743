import { nodeModule } from "../../../runtime/deno/modules.ts";
import type { Origin } from "../http1/rewrite.ts";
import { HttpError } from "../http_error.ts";
import { headerLines } from "../rules/header_rules.ts";
import type { Header } from "../rules/path_rule.ts";

/**
 * ALPN protocol name of connections between proxies (RFC 7301). The version number applies to both the
 * handshake and the multiplexed session that follows.
 */
export const HOP_ALPN = "hypercore-proxy/4";
/**
 * DNS name in every node's proxy certificate, which other nodes verify when they connect. The TLS client
 * trusts public certificate authorities besides the pinned certificate. Verifying an internal name rules them
 * out, because they cannot issue certificates for it.
 */
export const HOP_SERVER_NAME = "node.hypercore.internal";

/** Metadata of a client's request that a node's proxy adds when it forwards the request to another node. */
export interface HopField extends Origin {
  /** Id of the workload that the request is for. It is sent in lower case. */
  id: string;
  /** Host port on which the forwarding node received the request. */
  hostPort: number;
  /** Whether the forwarding node requests a raw connection to the workload (tunnel) instead of a response. */
  isTunnel?: boolean;
  /**
   * Version of the route's protections (password and allow list) that the forwarding node has applied. Absent
   * if the route has no protections.
   */
  protections?: string;
}

/**
 * Interim response with which the receiving node asks for the body of a forwarded request, once it has
 * connected to the workload. Until then, the forwarding node does not read the body from the client, so that
 * a refused request can be sent elsewhere.
 */
export const HOP_READY = new TextEncoder().encode("HTTP/1.1 100 Continue\r\nHypercore-Hop: ready\r\n\r\n");

/**
 * Encodes the metadata of a forwarded request as header lines: `Hypercore-Hop`, `X-Forwarded-*` for a host or
 * port that a trusted proxy supplied, and `X-Forwarded-Set-*` for the header overrides of a rule.
 */
export function hopLine(
  { id, hostPort, clientAddress, scheme, host, port, overrides = [], isTunnel, protections }: HopField,
): string {
  return `Hypercore-Hop: ${id.toLowerCase()} ${hostPort} ${clientAddress} ${scheme}` +
    `${isTunnel ? " tunnel" : ""}${protections ? ` protections=${protections}` : ""}\r\n` +
    (host === undefined ? "" : `X-Forwarded-Host: ${host}\r\n`) +
    headerLines(overrides).replace(/^x-forwarded-/gim, "$&Set-") +
    (port === hostPort ? "" : `X-Forwarded-Port: ${port}\r\n`);
}

/**
 * Decodes the header overrides that {@linkcode hopLine} has encoded. `fields` are the header fields of a
 * request from another node, by lower-case name.
 */
export function parseOverrides(fields: ReadonlyMap<string, string>): Header[] {
  return [...fields].filter(([name]) => name.startsWith("x-forwarded-set-"))
    .map(([name, value]) => ({ name: name.replace("set-", ""), value }));
}

/** Parses the `Hypercore-Hop` header of a request from another node. Throws {@linkcode HttpError} 400 if it is malformed. */
export function parseHopField(value: string): HopField {
  const [id = "", port = "", address = "", scheme, ...more] = value.split(" ");
  const protections = /^protections=([0-9a-f]{1,64})$/.exec(more.at(-1) ?? "")?.[1];
  if (protections) more.pop();
  const isTunnel = more.length === 1 && more[0] === "tunnel";
  const isGood = (more.length === 0 || isTunnel) && /^[^\s]{1,255}$/.test(id) &&
    /^[1-9]\d{0,4}$/.test(port) &&
    Number(port) <= 65535 && nodeModule("node:net").isIP(address) !== 0 &&
    (scheme === "http" || scheme === "https");
  if (!isGood) throw new HttpError(400, "malformed Hypercore-Hop field");
  const hostPort = Number(port);
  const origin = { id, hostPort, port: hostPort, clientAddress: address, scheme: scheme as "http" | "https" };
  return { ...origin, ...(isTunnel && { isTunnel }), ...(protections && { protections }) };
}

/** The field in which a proxy tells the forwarding node why it has responded with an error itself, for the logs. */
export const CAUSE_FIELD = "hypercore-cause";
