import { formatHostPort } from "../runtime/lib/hosts.ts";
import { formatAddress, parseAddress } from "../runtime/lib/ip_address.ts";
import { equalBytes } from "./codec/text.ts";

/** IP address and port of a node, with the address bytes exactly as the node announces them. Immutable. */
export class Endpoint {
  #host: string | undefined;

  constructor(
    /** IP address in 4 or 16 bytes. An IPv4-mapped address keeps its 16 bytes, because peers compare addresses bytewise. */
    readonly addr: Uint8Array,
    readonly port: number,
  ) {}

  /** Creates an endpoint from an IP literal. Returns undefined if `host` is not an IP literal. */
  static parse(host: string, port: number): Endpoint | undefined {
    const addr = parseAddress(host);
    return addr && new Endpoint(addr, port);
  }

  /** IP address as text; an IPv4-mapped address in IPv4 form. */
  get host(): string {
    return this.#host ??= formatAddress(this.addr);
  }

  /** Reports whether address bytes and port are equal to those of this endpoint. */
  equals(addr: Uint8Array, port: number): boolean {
    return this.port === port && equalBytes(this.addr, addr);
  }

  /** Formats as `host:port`, with brackets around IPv6. */
  toString(): string {
    return formatHostPort(this);
  }
}

/**
 * Splits `host:port` or `[v6]:port`. A host or IPv6 address without a port gets `defaultPort`. Returns undefined if the host is
 * empty or the port exceeds 65535, but does not check whether the host is valid.
 */
export function splitHostPort(text: string, defaultPort: number): { host: string; port: number } | undefined {
  const bracketed = /^\[([^\]]+)\](?::(\d{1,5}))?$/.exec(text);
  const plain = bracketed ?? /^([^:]*)(?::(\d{1,5}))?$/.exec(text);
  const [, host = text, digits] = plain ?? [];
  const port = digits === undefined ? defaultPort : Number(digits);
  return host === "" || port > 65_535 ? undefined : { host, port };
}
