import { formatAddress } from "../lib/ip_address.ts";
import { type NetlinkMessage, NetlinkSocket, parseAttributes } from "./netlink_socket.ts";

/** Constants of rtnetlink(7), from linux/rtnetlink.h and if_addr.h. */
const NETLINK_ROUTE = 0;
const GROUPS = { ipv4Address: 5, ipv4Route: 7, ipv6Address: 9, ipv6Route: 11 };
const [RTM_NEWADDR, RTM_DELADDR, RTM_NEWROUTE, RTM_DELROUTE] = [20, 21, 24, 25];
const [IFA_ADDRESS, IFA_LOCAL] = [1, 2];
const RT_SCOPE_LINK = 253;
/** Size of `struct ifaddrmsg`, offset of its `ifa_scope`, and offset of `rtm_dst_len` in `struct rtmsg`. */
const [ADDRESS_BYTES, SCOPE_AT, PREFIX_LENGTH_AT] = [8, 3, 1];

/**
 * Receives the changes of the machine's addresses and default routes. The constructor
 * throws RuntimeError `precondition` if the kernel or the C library does not support this.
 */
export class AddressEvents implements Disposable {
  readonly #socket = new NetlinkSocket("addresses", {
    protocol: NETLINK_ROUTE,
    groups: Object.values(GROUPS),
  });

  /**
   * Returns whether an address or default route has changed since the last call. Also returns true if events
   * were lost. Ignores link-local addresses and the addresses in `ignored`.
   */
  changed(ignored: readonly string[] = []): boolean {
    return this.#socket.received((message) => matters(message, ignored));
  }

  [Symbol.dispose](): void {
    this.#socket[Symbol.dispose]();
  }
}

function matters({ type, body }: NetlinkMessage, ignored: readonly string[]): boolean {
  if (type === RTM_NEWROUTE || type === RTM_DELROUTE) return body[PREFIX_LENGTH_AT] === 0;
  if ((type !== RTM_NEWADDR && type !== RTM_DELADDR) || body[SCOPE_AT] === RT_SCOPE_LINK) return false;
  const attributes = parseAttributes(body.subarray(ADDRESS_BYTES));
  const address = attributes.get(IFA_LOCAL) ?? attributes.get(IFA_ADDRESS);
  return address === undefined || !ignored.includes(formatAddress(address));
}
