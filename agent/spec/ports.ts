import { isIP, isIPv4 } from "node:net";
import { isLoopback } from "../../runtime/lib/hosts.ts";
import { HTTPS_PORT, PLAIN_HTTP_PORT } from "../proxy/limits.ts";
import type { PublishedPort, VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { inRange, invalid } from "./invalid.ts";
import { MAX_PORTS, MAX_RELAYED_RANGE } from "./limits.ts";

/** Maps a port of the HTTP proxy to a port of the container. */
export interface PortMapping {
  hostPort: number;
  containerPort: number;
  /** Whether the workload expects HTTP/2 without TLS (h2c) on this port. */
  isHttp2?: boolean;
}

/** A range of `count` consecutive TCP or UDP host ports, starting at `hostPort`. */
export interface HostPorts {
  protocol: "tcp" | "udp";
  /** IP address in its canonical form. If absent, the ports are bound on all addresses. */
  hostAddress?: string;
  hostPort: number;
  count: number;
}

/** Maps a range of host ports on every node to an equally long range of container ports. */
export interface PublishedMapping extends HostPorts {
  containerPort: number;
  hasProxyProtocol?: boolean;
}

/**
 * Validates the ports of a request that the HTTP proxy serves, and sorts them. `reserved` are the agent's own
 * ports. Throws `invalid`.
 */
export function parsePorts(
  { ports, http2Ports }: Pick<VmSpawnRequest, "ports" | "http2Ports">,
  reserved: ReadonlySet<number>,
): PortMapping[] {
  const other = http2Ports.find((port) => !(port in ports));
  if (other !== undefined) {
    throw invalid("http2_ports", String(other), "it is not one of the workload's host ports");
  }
  const mappings = Object.entries(ports).map(([host, containerPort]): PortMapping => {
    const hostPort = Number(host);
    return { hostPort, containerPort, ...(http2Ports.includes(hostPort) && { isHttp2: true }) };
  });
  const taken = checkPorts("ports", mappings).find(({ hostPort }) => reserved.has(hostPort));
  if (taken !== undefined) {
    throw invalid(
      "ports",
      String(taken.hostPort),
      "the agent itself reserves this host port; choose another",
    );
  }
  return mappings.sort((a, b) => a.hostPort - b.hostPort);
}

/** Validates the published TCP and UDP ports of a request. `PublishedPorts.check` tells whether they are free. Throws `invalid`. */
export function parsePublished(
  { publish, ports }: Pick<VmSpawnRequest, "publish" | "ports">,
): PublishedMapping[] {
  const mappings = checkPorts("publish", publish.map(parseMapping));
  const seen = Object.keys(ports).map(Number).map(tcpPort);
  for (const mapping of mappings) {
    if (seen.some((other) => overlap(mapping, other))) {
      throw invalid("publish", `${mapping.hostPort}/${mapping.protocol}`, "the host port is listed twice");
    }
    seen.push(mapping);
  }
  return mappings;
}

/**
 * Returns the host ports that a request uses exclusively and that other machines may reach: its published
 * ports, and the HTTP proxy's ports that it does not share. Validates nothing.
 */
export function exclusivePorts(
  { publish, ownPorts, ports }: Pick<VmSpawnRequest, "publish" | "ownPorts" | "ports">,
): PublishedMapping[] {
  return [
    ...publish.filter(({ hostAddress }) => !isLoopback(hostAddress))
      .map((each) => ({ ...hostPortsOf(each), containerPort: each.port })),
    ...ownPorts.map((hostPort) => ({ ...tcpPort(hostPort), containerPort: ports[hostPort] })),
  ];
}

/** Validates the ports that a request declares public. Throws `invalid`. */
export function checkPublicPorts({ publicPorts }: Pick<VmSpawnRequest, "publicPorts">): void {
  if (publicPorts.length > 2 * MAX_PORTS) {
    throw invalid("public_ports", String(publicPorts.length), `at most ${2 * MAX_PORTS} ports`);
  }
  for (const text of publicPorts) {
    const { hostAddress = "::", hostPort, count } = parseHostPorts(text);
    if (!isIP(hostAddress) || !(hostPort >= 1 && count >= 1 && hostPort + count <= 65_536)) {
      throw invalid("public_ports", text, "it is not [ADDRESS:]FIRST[-LAST][/udp]");
    }
  }
}

function parseMapping(given: PublishedPort): PublishedMapping {
  const { protocol, hostAddress: address, hostPort, port, count, proxyProtocol } = given;
  if (!["", "tcp", "udp"].includes(protocol)) {
    throw invalid("publish", protocol, "the protocol must be tcp or udp");
  }
  if (address !== "" && (!isIP(address) || /%|^::ffff:/i.test(address))) {
    throw invalid("publish", address, "it is not a plain IPv4 or IPv6 address");
  }
  const hostPorts = hostPortsOf(given);
  const { hostAddress } = hostPorts;
  const refuse = (reason: string) => invalid("publish", hostPortsText(hostPorts), reason);
  if (count > 1 && Math.max(hostPort, port) + count > 65_536) throw refuse("the range ends above port 65535");
  if (proxyProtocol && protocol === "udp") throw refuse("the PROXY protocol is for TCP only");
  const needsRelay = proxyProtocol ||
    hostAddress !== undefined && (isLoopback(hostAddress) || !isIPv4(hostAddress));
  if (needsRelay && count > MAX_RELAYED_RANGE) {
    throw refuse(
      `a range on loopback, on IPv6 or with the PROXY protocol has at most ${MAX_RELAYED_RANGE} ports`,
    );
  }
  return { ...hostPorts, containerPort: port, ...(proxyProtocol && { hasProxyProtocol: true }) };
}

/** Returns the host ports of a published port, without validating them. */
export function hostPortsOf(
  { protocol, hostAddress: given, hostPort, count }: Omit<PublishedPort, "$typeName">,
): HostPorts {
  const hostAddress = canonicalAddress(given);
  return {
    protocol: protocol === "udp" ? "udp" : "tcp",
    ...(!isAnyAddress(hostAddress) && { hostAddress }),
    hostPort,
    count: count || 1,
  };
}

/** Returns the shortest form of an IPv6 address, and any other text unchanged. */
export function canonicalAddress(text: string): string {
  if (!/^[\da-f:.]+$/i.test(text)) return text;
  return URL.parse(`http://[${text}]`)?.hostname.slice(1, -1) ?? text;
}

/** Returns one TCP port on all addresses, as the HTTP proxy uses it. */
export function tcpPort(hostPort: number): HostPorts {
  return { protocol: "tcp", hostPort, count: 1 };
}

/** Whether two port ranges overlap in protocol, address and port number. */
export function overlap(a: HostPorts, b: HostPorts): boolean {
  return a.hostPort < b.hostPort + b.count && b.hostPort < a.hostPort + a.count &&
    a.protocol === b.protocol &&
    (a.hostAddress === undefined || b.hostAddress === undefined || a.hostAddress === b.hostAddress);
}

/**
 * Returns the host ports of a published range on which the proxy opens listening sockets. These are all ports
 * of the range, or none if the range is too long. A long range is forwarded only by the kernel.
 */
export function relayedPorts({ hostPort, count }: HostPorts): number[] {
  return count > MAX_RELAYED_RANGE ? [] : Array.from({ length: count }, (_, index) => hostPort + index);
}

/** Formats host ports as `[ADDRESS:]FIRST[-LAST][/udp]`. */
export function hostPortsText({ hostAddress, hostPort, count, protocol }: HostPorts): string {
  const address = hostAddress === undefined
    ? ""
    : hostAddress.includes(":")
    ? `[${hostAddress}]:`
    : `${hostAddress}:`;
  return `${address}${rangeText(hostPort, count)}${protocol === "udp" ? "/udp" : ""}`;
}

/** Parses the output of {@linkcode hostPortsText}. Invalid text yields a range that overlaps no other. */
export function parseHostPorts(text: string): HostPorts {
  const [, hostAddress, first, last = first, udp] =
    /^(?:\[?([^[\]]+)\]?:)?(\d+)(?:-(\d+))?(\/udp)?$/.exec(text) ?? [];
  return { protocol: udp ? "udp" : "tcp", hostAddress, hostPort: +first, count: +last - +first + 1 };
}

/** Formats a published port as `--publish` takes it, such as `127.0.0.1:8000-8009:9000-9009/tcp`. */
export function publishedText(port: PublishedPort): string {
  const host = hostPortsText({ ...hostPortsOf(port), protocol: "tcp" });
  return `${host}:${rangeText(port.port, port.count)}/${
    port.proxyProtocol ? "proxy" : port.protocol || "tcp"
  }`;
}

/** Formats `count` ports as `FIRST-LAST`, or one as its number. */
export function rangeText(first: number, count: number): string {
  return count > 1 ? `${first}-${first + count - 1}` : `${first}`;
}

/** Reports whether a listen address stands for all addresses. */
export function isAnyAddress(host: string): boolean {
  return ["", "0.0.0.0", "::"].includes(host);
}

/** Whether a host port is 80 or 443, on which the proxy serves all sites. */
export function isWebPort(port: number): boolean {
  return port === PLAIN_HTTP_PORT || port === HTTPS_PORT;
}

/** Reports whether host ports include TCP port 80 or 443. */
export function hasWebPort(ports: HostPorts): boolean {
  return [PLAIN_HTTP_PORT, HTTPS_PORT].some((port) => overlap(ports, tcpPort(port)));
}

/**
 * Whether two port ranges conflict, so that they cannot have different owners. Ports 80 and 443 count as one,
 * because a site on either needs both: 443 for HTTPS, and 80 for redirects and certificates.
 */
export function compete(a: HostPorts, b: HostPorts): boolean {
  return overlap(a, b) || hasWebPort(a) && hasWebPort(b) && overlap(a, { ...b, hostPort: a.hostPort });
}

function checkPorts<T extends PortMapping>(field: string, mappings: T[]): T[] {
  if (mappings.length > MAX_PORTS) {
    throw invalid(field, String(mappings.length), `at most ${MAX_PORTS} ports`);
  }
  for (const { hostPort, containerPort } of mappings) {
    inRange(hostPort, { field, min: 1, max: 65_535, what: "host port" });
    inRange(containerPort, { field, min: 1, max: 65_535, what: "container port" });
  }
  return mappings;
}
