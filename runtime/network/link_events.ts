import { formatAddress } from "../lib/ip_address.ts";
import {
  attributeText,
  type NetlinkMessage,
  NetlinkSocket,
  parseAttributes,
  viewOf,
} from "./netlink_socket.ts";

/** Constants of rtnetlink(7), from linux/rtnetlink.h, if_link.h, if_addr.h and netconf.h. */
const NETLINK_ROUTE = 0;
const GROUPS = {
  link: 1,
  ipv4Address: 5,
  ipv4Route: 7,
  ipv4Rule: 8,
  ipv6Route: 11,
  ipv6Rule: 19,
  ipv4Settings: 24,
  ipv6Settings: 25,
};
const [RTM_NEWLINK, RTM_DELLINK, RTM_DELADDR, RTM_DELROUTE, RTM_NEWNETCONF] = [16, 17, 21, 25, 80];
const [RTM_NEWROUTE, RTM_NEWRULE, RTM_DELRULE] = [24, 32, 33];
const AF_INET6 = 10;
/** Offset of `rtm_dst_len` in `struct rtmsg`, and the longest prefix of a route to the whole IPv6 internet (2000::/3). */
const PREFIX_LENGTH_AT = 1, INTERNET_PREFIX = 3;
const [IFLA_IFNAME, IFLA_MASTER, IFA_LABEL, RTA_DST, NETCONFA_FORWARDING] = [3, 10, 3, 1, 2];
const IFF_UP = 1;
const NETCONFA_IFINDEX = 1, NETCONFA_IFINDEX_ALL = -1, NETCONFA_IFINDEX_DEFAULT = -2;
/** Sizes of the fixed parts of rtnetlink messages, in bytes. */
const FIXED_BYTES = { link: 16, address: 8, route: 12, settings: 4 };
/** Offsets of `ifi_flags` and `ifi_change` in `struct ifinfomsg`. */
const [FLAGS_AT, CHANGE_AT] = [8, 12];
/** The value of `ifi_change` in the event for a new interface. */
const ALL_CHANGED = 0xffff_ffff;

/** A change of the machine's network that can cut a container off. Creating an interface causes no event. */
export type LinkEvent =
  /** The interface was removed, set down or added to a bridge, or lost an IPv4 address. */
  | { kind: "interface"; name: string }
  /** A route was removed. `destination` has no prefix length. */
  | { kind: "route"; destination: string }
  /** An IPv4 routing rule was added or removed. */
  | { kind: "rule" }
  /** A route to the IPv6 internet was added or renewed. */
  | { kind: "ipv6" }
  /**
   * IPv4 forwarding was disabled for an interface, a machine-wide forwarding setting or an IPv6 routing rule
   * has changed, or a route to the IPv6 internet was removed.
   */
  | { kind: "forwarding" };

/**
 * Receives the kernel's notifications about changes of interfaces, addresses, routes and routing rules that
 * can break container networking. The constructor throws RuntimeError `precondition` if the kernel or the C
 * library does not support this.
 */
export class LinkEvents implements Disposable {
  readonly #socket = new NetlinkSocket("interfaces", {
    protocol: NETLINK_ROUTE,
    groups: Object.values(GROUPS),
  });

  /** Reports whether any event since the last call matches the predicate `matters`. Also returns true if events were lost. */
  changed(matters: (event: LinkEvent) => boolean): boolean {
    return this.#socket.received((message) => {
      const event = parseLinkEvent(message);
      return event !== undefined && matters(event);
    });
  }

  [Symbol.dispose](): void {
    this.#socket[Symbol.dispose]();
  }
}

function parseLinkEvent({ type, body }: NetlinkMessage): LinkEvent | undefined {
  const after = (fixedBytes: number) => parseAttributes(body.subarray(fixedBytes));
  switch (type) {
    case RTM_NEWLINK:
    case RTM_DELLINK: {
      const attributes = after(FIXED_BYTES.link);
      const isHarmful = type === RTM_DELLINK || wasSetDown(body) || attributes.has(IFLA_MASTER);
      return isHarmful ? { kind: "interface", name: attributeText(attributes.get(IFLA_IFNAME)) } : undefined;
    }
    case RTM_DELADDR:
      return { kind: "interface", name: attributeText(after(FIXED_BYTES.address).get(IFA_LABEL)) };
    case RTM_NEWROUTE:
    case RTM_DELROUTE:
      if (body[0] === AF_INET6 && body[PREFIX_LENGTH_AT] <= INTERNET_PREFIX) {
        return { kind: type === RTM_NEWROUTE ? "ipv6" : "forwarding" };
      }
      if (type === RTM_NEWROUTE) return undefined;
      return {
        kind: "route",
        destination: formatAddress(after(FIXED_BYTES.route).get(RTA_DST) ?? new Uint8Array(4)),
      };
    case RTM_NEWRULE:
    case RTM_DELRULE:
      return { kind: body[0] === AF_INET6 ? "forwarding" : "rule" };
    case RTM_NEWNETCONF: {
      const attributes = after(FIXED_BYTES.settings);
      const forwarding = attributes.get(NETCONFA_FORWARDING);
      if (forwarding === undefined) return undefined;
      const index = viewOf(attributes.get(NETCONFA_IFINDEX)!).getInt32(0, true);
      const matters = body[0] === AF_INET6
        ? index === NETCONFA_IFINDEX_DEFAULT
        : forwarding.every((byte) => byte === 0);
      return index === NETCONFA_IFINDEX_ALL || matters ? { kind: "forwarding" } : undefined;
    }
  }
}

function wasSetDown(link: Uint8Array): boolean {
  const [flags, change] = [FLAGS_AT, CHANGE_AT].map((at) => viewOf(link).getUint32(at, true));
  return change !== ALL_CHANGED && (change & ~flags & IFF_UP) !== 0;
}
