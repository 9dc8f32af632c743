import ipaddr from "ipaddr.js";
import type { IngressConfig } from "../../../agent/config.ts";
import { MAX_FLOATING_ADDRESSES } from "../../../agent/network/ingress/core/limits.ts";
import { formatAddress, parseAddress } from "../../../runtime/lib/ip_address.ts";
import { UsageError } from "../../exit.ts";
import { collected, parsed } from "../../options/mod.ts";

/**
 * Address ranges of ipaddr.js that cannot serve as a floating address, because LAN clients could not reach
 * one machine through them.
 */
const UNUSABLE = ["unspecified", "broadcast", "multicast", "linkLocal", "loopback"];

/** The values of {@linkcode floatingAddressOption} and {@linkcode ingressCommandOption}. */
export interface IngressFlags {
  floatingAddress?: readonly string[];
  entryCommand?: string;
}

/** Returns the option `--floating-address`. */
export function floatingAddressOption() {
  return collected(
    "--floating-address <ip>",
    "unused IP address in the LAN for visitors; another node takes it over when its node dies",
    parseFloatingAddress,
  );
}

/** Returns the option `--entry-command`. */
export function ingressCommandOption() {
  return parsed(
    "--entry-command <file>",
    "program that Hypercore runs to point DNS records or a cloud's floating IP address at live nodes",
    (text) => {
      // Allow only plain characters, because the path is written unquoted into the service's settings.
      if (/^\/[\w./+@:-]+$/.test(text)) return text;
      throw new Error(`"${text}" is not an absolute path without spaces and special characters`);
    },
  );
}

/**
 * Returns the ingress configuration for the flags, or undefined if neither flag is given. Throws {@linkcode
 * UsageError}.
 */
export function ingressConfig(
  { floatingAddress = [], entryCommand }: IngressFlags,
): IngressConfig | undefined {
  const addresses = [...new Set(floatingAddress)];
  if (addresses.length > MAX_FLOATING_ADDRESSES) {
    throw new UsageError(`--floating-address: at most ${MAX_FLOATING_ADDRESSES} addresses`);
  }
  return addresses.length === 0 && entryCommand === undefined
    ? undefined
    : { addresses, command: entryCommand };
}

/**
 * Parses a floating address into its canonical notation (RFC 5952), so that all nodes spell it the same.
 * Throws an Error if it is invalid.
 */
export function parseFloatingAddress(text: string): string {
  const bytes = parseAddress(text);
  if (bytes === undefined) throw new Error(`"${text}" is not an IP address without a prefix length`);
  const address = formatAddress(bytes);
  if (UNUSABLE.includes(ipaddr.parse(address).range())) {
    throw new Error(`"${text}" is not an address of a LAN`);
  }
  return address;
}
