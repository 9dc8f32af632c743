import { parseAddress } from "../../../runtime/lib/ip_address.ts";
import { addressOf } from "../io/conn.ts";

const SIGNATURE = new TextEncoder().encode("\r\n\r\n\0\r\nQUIT\n");
/** Header byte for version 2 of the PROXY protocol with the command PROXY. */
const VERSION_AND_COMMAND = 0x21;
const TCP_OVER_IPV4 = 0x11, TCP_OVER_IPV6 = 0x21;

/**
 * Returns the header of the PROXY protocol, version 2, which tells a workload both ends of a client's TCP connection. IPv4 clients
 * of an IPv6 listener are reported as IPv4. See section 2.2 of https://www.haproxy.org/download/2.9/doc/proxy-protocol.txt.
 */
export function proxyHeader(
  { remoteAddr, localAddr }: Pick<Deno.TcpConn, "remoteAddr" | "localAddr">,
): Uint8Array {
  const [source, destination] = [remoteAddr, localAddr].map((end) =>
    parseAddress(addressOf(end).split("%")[0])!
  );
  const ends = [...source, ...destination, ...uint16(remoteAddr.port), ...uint16(localAddr.port)];
  const family = source.length === 4 ? TCP_OVER_IPV4 : TCP_OVER_IPV6;
  return Uint8Array.of(...SIGNATURE, VERSION_AND_COMMAND, family, ...uint16(ends.length), ...ends);
}

function uint16(value: number): number[] {
  return [value >> 8, value & 0xff];
}
