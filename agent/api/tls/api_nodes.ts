/** Tells clients at which addresses the cluster's nodes serve the API. cli/client/failover.ts is the client's side. */

import { X509Certificate } from "node:crypto";
import type { Interceptor } from "@connectrpc/connect";
import { formatHostPort, isLoopback } from "../../../runtime/lib/hosts.ts";
import { compareTexts } from "../../../runtime/lib/text.ts";
import { normalizePem } from "../../../runtime/lib/text_files/credentials.ts";
import { decodeText } from "../../../runtime/lib/text_files/decode.ts";
import type { NodeSummary } from "../../cluster/core/reads.ts";
import { TAG } from "../../cluster/core/tags.ts";
import type { HostPort } from "../../config.ts";
import { type ApiNode, encodeNodes, MAX_API_NODES, NODES_HEADER } from "../../rpc/nodes_header.ts";
import type { ApiCertificate } from "./own_certificate.ts";

/** Returns this node's tag {@linkcode TAG.api}; no tag if other machines cannot reach the API over TLS. */
export async function apiTags(
  { host, port }: HostPort,
  tls: ApiCertificate | undefined,
): Promise<Record<string, string>> {
  if (tls === undefined || isLoopback(host)) return {};
  const name = tls.isOwn ? "" : await certificateName(tls.certFile);
  const isWildcard = host === "0.0.0.0" || host === "::";
  return { [TAG.api]: [port, isWildcard ? "" : host, name].join(",") };
}

/** Returns an interceptor that adds {@linkcode NODES_HEADER} to the responses of clients that ask for it. */
export function announceNodes(nodes: () => readonly NodeSummary[]): Interceptor {
  return (next) => async (request) => {
    const response = await next(request);
    if (request.header.has(NODES_HEADER)) response.header.set(NODES_HEADER, encodeNodes(apiNodes(nodes())));
    return response;
  };
}

/** Lists this node, then the live nodes, then the others, which may be back when a client needs them. */
function apiNodes(nodes: readonly NodeSummary[]): ApiNode[] {
  const rank = ({ isSelf, life }: NodeSummary): number => isSelf ? 0 : life === "live" ? 1 : 2;
  const sorted = nodes.toSorted((a, b) => rank(a) - rank(b) || compareTexts(a.name, b.name));
  return sorted.flatMap(({ name, member, header }) => {
    const [port, host, certificateName] = header?.tags[TAG.api]?.split(",") ?? [];
    if (port === undefined || member === undefined) return [];
    const address = formatHostPort({ host: host || member.address.host, port: Number(port) });
    return { name, address, certificateName: certificateName || undefined };
  }).slice(0, MAX_API_NODES);
}

/** Returns a host name of a certificate, or else an IPv4 address; empty if it has neither. */
async function certificateName(certFile: string): Promise<string> {
  const pem = normalizePem(decodeText(await Deno.readFile(certFile)));
  const names = new X509Certificate(pem).subjectAltName ?? "";
  const match = /DNS:(?!localhost\b)([\w.-]+)(?:,|$)/.exec(names) ??
    /IP Address:(?!127\.)([\d.]+)(?:,|$)/.exec(names);
  return match?.[1] ?? "";
}
