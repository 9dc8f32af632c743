import { HTTPS_PORT, PLAIN_HTTP_PORT } from "../proxy/limits.ts";
import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { inRange, invalid } from "./invalid.ts";
import { MAX_PORTS } from "./limits.ts";

/** Maps a port of the HTTP proxy to a port of the container. */
export interface PortMapping {
  hostPort: number;
  containerPort: number;
  /** Whether the workload expects HTTP/2 without TLS (h2c) on this port. */
  isHttp2?: boolean;
}

/** Maps a TCP or UDP port of every node to a port of the container. */
export interface PublishedMapping extends PortMapping {
  protocol: "tcp" | "udp";
}

/** Validates the ports of a request that the HTTP proxy serves, and sorts them. `reserved` are those of the agent. Throws `invalid`. */
export function parsePorts(
  { ports, http2Ports }: Pick<VmSpawnRequest, "ports" | "http2Ports">,
  reserved: ReadonlySet<number>,
): PortMapping[] {
  const other = http2Ports.find((port) => !(port in ports));
  if (other !== undefined) throw invalid("http2_ports", String(other), "it is none of the host ports");
  const mappings = Object.entries(ports).map(([host, containerPort]): PortMapping => {
    const hostPort = Number(host);
    return { hostPort, containerPort, ...(http2Ports.includes(hostPort) && { isHttp2: true }) };
  });
  return checkPorts("ports", mappings, reserved).sort((a, b) => a.hostPort - b.hostPort);
}

/** Validates the published TCP and UDP ports of a request. `reserved` are those of the agent. Throws `invalid`. */
export function parsePublished(
  { publish, ports }: VmSpawnRequest,
  reserved: ReadonlySet<number>,
): PublishedMapping[] {
  const seen = new Set(Object.keys(ports).map((port) => `${port}/tcp`));
  const mappings = publish.map(({ hostPort, port, protocol: text }): PublishedMapping => {
    const protocol = text === "" ? "tcp" : text;
    if (protocol !== "tcp" && protocol !== "udp") {
      throw invalid("publish", protocol, "the protocol must be tcp or udp");
    }
    const key = `${hostPort}/${protocol}`;
    if (seen.has(key)) throw invalid("publish", key, "the host port is listed twice");
    seen.add(key);
    return { hostPort, containerPort: port, protocol };
  });
  return checkPorts("publish", mappings, reserved);
}

/** Reports whether a host port is one of those on which the proxy serves all sites. */
export function isWebPort(port: number): boolean {
  return port === PLAIN_HTTP_PORT || port === HTTPS_PORT;
}

/**
 * Returns the port under which a host port is claimed. 80 and 443 count as one, because sites on either need the other too: for HTTPS,
 * and for redirects and certificates.
 */
export function claimedPort(port: number): number {
  return isWebPort(port) ? PLAIN_HTTP_PORT : port;
}

function checkPorts<T extends PortMapping>(field: string, mappings: T[], reserved: ReadonlySet<number>): T[] {
  if (mappings.length > MAX_PORTS) {
    throw invalid(field, String(mappings.length), `at most ${MAX_PORTS} ports`);
  }
  for (const { hostPort, containerPort } of mappings) {
    inRange(hostPort, { field, min: 1, max: 65_535, what: "host port" });
    inRange(containerPort, { field, min: 1, max: 65_535, what: "container port" });
    if (reserved.has(hostPort)) {
      throw invalid(field, String(hostPort), "the agent itself listens on this host port");
    }
  }
  return mappings;
}
