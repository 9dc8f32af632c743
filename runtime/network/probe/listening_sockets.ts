/** A listening TCP socket or an unconnected UDP socket. */
export interface ListeningSocket {
  protocol: "tcp" | "udp";
  /** IP address to which the socket is bound. If absent, the socket is bound to all addresses. */
  address?: string;
  port: number;
  /** Name of the process; absent if unknown. */
  program?: string;
}

/** Parses a line of `ss -Hlntu`, with or without processes. */
export function parseSocket(line: string): ListeningSocket[] {
  const [, protocol, host, port] = /^(tcp|udp) +\S+ +\d+ +\d+ +(\S+):(\d+) /.exec(line) ?? [];
  if (protocol !== "tcp" && protocol !== "udp") return [];
  const address = host.replace(/%.*|\[(::ffff:)?|\]/g, "");
  const isAny = ["*", "0.0.0.0", "::"].includes(address);
  return [{
    protocol,
    address: isAny ? undefined : address,
    port: +port,
    program: /\(\("([^"]*)"/.exec(line)?.[1],
  }];
}
