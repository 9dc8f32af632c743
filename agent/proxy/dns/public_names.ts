/**
 * Filters DNS for workloads that may reach only the internet, by hiding all names that reveal the node's
 * private networks.
 */

// @ts-types="@types/dns-packet"
import { Buffer } from "node:buffer";
import dnsPacket from "dns-packet";
import { isPrivateAddress } from "../../../runtime/access/private_address.ts";
import { type DnsQuery, recordsResponse, reversedAddress, unknownResponse } from "./message.ts";

/** Domains that exist only in local networks (RFC 6762, RFC 8375), and the reverse zones of unique local and link-local IPv6 addresses. */
const LOCAL_DOMAIN =
  /(^|\.)(internal|intranet|private|corp|home|lan|local|localdomain|home\.arpa|([cd]|[89ab]\.e)\.f\.ip6\.arpa)$/;

/**
 * Reports whether a lower-case name can exist only in a local network. Such a query is not forwarded to a
 * name server.
 */
export function isLocalName(name: string): boolean {
  const reversed = reversedAddress(name);
  return reversed === undefined ? !name.includes(".") || LOCAL_DOMAIN.test(name) : isPrivateAddress(reversed);
}

/**
 * Returns a name server's response unchanged, unless it contains a private address. In that case, returns a
 * response that says that no address exists. Throws if the response is malformed.
 */
export function withoutPrivateAddresses(query: DnsQuery, response: Uint8Array): Uint8Array {
  const { answers = [], additionals = [] } = dnsPacket.decode(Buffer.from(response));
  // Look for private addresses in the answers. Check the additional section only for query types other than A
  // and AAAA. In a response to those two, that section merely lists the addresses of the zone's name servers.
  const isAddressQuery = query.type === "A" || query.type === "AAAA";
  const isPrivate = [...answers, ...isAddressQuery ? [] : additionals].some((record) =>
    (record.type === "A" || record.type === "AAAA") && isPrivateAddress(record.data)
  );
  if (!isPrivate) return response;
  // Responds with an empty answer instead of NXDOMAIN, because the name may have a public IPv4 address, which
  // musl would discard after NXDOMAIN.
  if (query.type === "AAAA") return recordsResponse(query, { type: "AAAA", data: [], isTcp: false });
  return unknownResponse(query);
}
