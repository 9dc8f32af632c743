/** Which names exist for a workload that may reach only the internet: none that tell of its node's networks. */

// @ts-types="@types/dns-packet"
import { Buffer } from "node:buffer";
import dnsPacket from "dns-packet";
import { isPrivateAddress } from "../../../runtime/network/private_address.ts";
import { type DnsQuery, recordsResponse, reversedAddress, unknownResponse } from "./message.ts";

/** Domains that exist only in local networks (RFC 6762, RFC 8375), and the reverse zones of unique local and link-local IPv6 addresses. */
const LOCAL_DOMAIN =
  /(^|\.)(internal|intranet|private|corp|home|lan|local|localdomain|home\.arpa|([cd]|[89ab]\.e)\.f\.ip6\.arpa)$/;

/** Reports whether a lower-case name can only be one of a local network, so that no name server is asked. */
export function isLocalName(name: string): boolean {
  const reversed = reversedAddress(name);
  return reversed === undefined ? !name.includes(".") || LOCAL_DOMAIN.test(name) : isPrivateAddress(reversed);
}

/** Returns a name server's response, or in place of one with a private address, that there is none. Throws if it is malformed. */
export function withoutPrivateAddresses(query: DnsQuery, response: Uint8Array): Uint8Array {
  const { answers = [], additionals = [] } = dnsPacket.decode(Buffer.from(response));
  // The addresses of a zone's name servers can come with any answer.
  const isAddressQuery = query.type === "A" || query.type === "AAAA";
  const isPrivate = [...answers, ...isAddressQuery ? [] : additionals].some((record) =>
    (record.type === "A" || record.type === "AAAA") && isPrivateAddress(record.data)
  );
  if (!isPrivate) return response;
  // The name may have a public IPv4 address, which musl would discard after NXDOMAIN.
  if (query.type === "AAAA") return recordsResponse(query, { type: "AAAA", data: [], isTcp: false });
  return unknownResponse(query);
}
