import { isIP } from "node:net";
import { create } from "@bufbuild/protobuf";
import { MAX_PORTS } from "../../../agent/spec/limits.ts";
import {
  hasWebPort,
  type HostPorts,
  hostPortsOf,
  hostPortsText,
  isAnyAddress,
  overlap,
  publishedText,
  tcpPort,
} from "../../../agent/spec/ports.ts";
import { httpPortsOf } from "../../../agent/spec/routing.ts";
import {
  type PublishedPort,
  PublishedPortSchema,
  type VmSpawnRequest,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { isLoopback } from "../../../runtime/lib/hosts.ts";
import { printable } from "../../output/mod.ts";
import { parsePortRange } from "../../parse/host_port.ts";
import type { ReadService } from "../dependencies.ts";
import type { Notes } from "../notes.ts";
import {
  booleanOf,
  entriesOf,
  entryOf,
  invalid,
  itemsOf,
  requiredEntry,
  textOf,
  type Value,
} from "../value.ts";
import type { ServiceDraft } from "../service_draft.ts";

/** Host ports for HTTP and HTTPS. Several services can share them, because the proxies route by host name. */
export const URL_PORTS = [80, 443];
const NOT_OPENED = "the port is not opened, because no host port is given";
const SERVED_AT_URL = "no host port is given, so it is served at the service's URL, for HTTP only";
/** Values of `app_protocol` with which a port goes through the HTTP proxy. */
const HTTP_PROTOCOLS = ["http", "h2c", "http2", "grpc"];

/** An entry of `ports` in its long form. `published` and `target` are single ports or ranges. */
interface PortEntry {
  address: string;
  published: string;
  target: string;
  protocol: string;
  /** Application protocol, such as `http` or `grpc`; empty if unknown. */
  application: string;
  proxyProtocol?: boolean;
  /** Whether all nodes serve the port to public addresses, even if the firewall of the service's node does not, or its URL was private. */
  isPublic?: boolean;
}

/**
 * Reads `ports`. A host port is reserved for the service on all nodes, and forwarded unchanged unless it is declared as HTTP. A container
 * port without a host port is served at the service's URL.
 */
export function readPorts(value: Value, draft: ServiceDraft): void {
  const served: [Value, PortEntry][] = [];
  for (const item of itemsOf(value)) {
    const entry = item.kind === "mapping" ? longForm(item) : shortForm(item);
    const { notes } = draft.project;
    if (!["tcp", "udp"].includes(entry.protocol)) throw invalid(item, "the protocol must be tcp or udp");
    if (entry.address === "*" || isAnyAddress(entry.address)) entry.address = "";
    else if (!isIP(entry.address)) throw invalid(item, `"${printable(entry.address)}" is not an IP address`);
    // Host port 0 is the same as no host port: Docker would choose one.
    if (entry.published !== "" && entry.published !== "0") publish(item, entry, draft);
    else if (entry.protocol === "udp" || entry.address !== "" || entry.proxyProtocol) {
      if (entry.isPublic) throw invalid(item, "a public port needs a host port in published");
      notes.action(item, NOT_OPENED);
    } else served.push([item, entry]);
  }
  // Handle the `ports` entries without a host port last, because the service's URL gets ports 80 and 443 only
  // if no other entry publishes them.
  for (const [item, entry] of served) serveAtUrl(item, entry, draft);
}

function publish(item: Value, entry: PortEntry, draft: ServiceDraft): void {
  const { address: hostAddress, protocol, application, proxyProtocol } = entry;
  const { template, project: { notes } } = draft;
  const host = rangeOf(item, entry.published);
  const { first, count } = rangeOf(item, entry.target);
  if (count === 1 && host.count > 1) notes.detail(item, `port ${host.first} is used, the first of the range`);
  else if (count !== host.count) throw invalid(item, "the two ranges have different lengths");
  const port = create(PublishedPortSchema, {
    ...{ hostAddress, protocol, proxyProtocol },
    ...{ hostPort: host.first, port: first, count: count > 1 ? count : 0 },
  });
  if (entry.isPublic && isLoopback(hostAddress)) throw invalid(item, "a port on loopback cannot be public");
  const isHttp = HTTP_PROTOCOLS.includes(application) && fitsHttpProxy(port);
  if (entry.isPublic) {
    const ports = isHttp
      ? Array.from({ length: count }, (_, index) => tcpPort(host.first + index))
      : [hostPortsOf(port)];
    template.publicPorts.push(...ports.map(hostPortsText));
  }
  const other = ownedPorts(template).find((each) => overlap(hostPortsOf(each), hostPortsOf(port)));
  if (other !== undefined) {
    if (publishedText(other) === publishedText(port)) return;
    const common = Math.max(other.hostPort, port.hostPort);
    throw invalid(
      item,
      `host port ${common} is already mapped to port ${other.port + common - other.hostPort}`,
    );
  }
  if (hostAddress !== "" && !isLoopback(hostAddress)) {
    notes.action(item, `the port is open only on a node that has the address ${hostAddress}`);
  }
  if (!HTTP_PROTOCOLS.includes(application)) template.publish.push(port);
  else if (isHttp) serveAsHttp(template, { ...port, isHttp2: application !== "http" });
  else {
    notes.action(
      item,
      "the port is forwarded unchanged, because the HTTP proxy serves only plain TCP ports on all addresses",
    );
    template.publish.push(port);
  }
}

function fitsHttpProxy({ protocol, hostAddress, proxyProtocol, count }: PublishedPort): boolean {
  return protocol === "tcp" && hostAddress === "" && !proxyProtocol && count <= MAX_PORTS;
}

function serveAsHttp(
  template: VmSpawnRequest,
  { hostPort, port, count, isHttp2 }: PublishedPort & { isHttp2?: boolean },
): void {
  for (let index = 0; index < (count || 1); index++) {
    template.ports[hostPort + index] = port + index;
    template.ownPorts.push(hostPort + index);
    if (isHttp2) template.http2Ports.push(hostPort + index);
  }
}

/**
 * Returns the host ports that a service reserves exclusively: published ports, and dedicated ports of the
 * HTTP proxy.
 */
function ownedPorts({ publish, ownPorts, ports }: VmSpawnRequest): PublishedPort[] {
  return [
    ...publish,
    ...ownPorts.map((hostPort) => create(PublishedPortSchema, { hostPort, port: ports[hostPort] })),
  ];
}

function owns(template: VmSpawnRequest, ports: HostPorts): boolean {
  return ownedPorts(template).some((each) => overlap(hostPortsOf(each), ports));
}

/** Whether a service reserves port 80 or 443 exclusively, which prevents the proxy from serving domains. */
export function ownsUrlPort(template: VmSpawnRequest): boolean {
  return ownedPorts(template).map(hostPortsOf).some(hasWebPort);
}

/** Returns whichever of ports 80 and 443 the service does not use yet. */
function freeUrlPorts(template: VmSpawnRequest): number[] {
  return URL_PORTS.filter((port) => !(port in template.ports) && !owns(template, tcpPort(port)));
}

function serveAtUrl(item: Value, { target, isPublic }: PortEntry, { template, project }: ServiceDraft): void {
  const { first: port, count } = rangeOf(item, target);
  const free = freeUrlPorts(template);
  for (const hostPort of free) template.ports[hostPort] = port;
  if (isPublic) template.publicPorts.push(...free.map(String));
  if (free.length > 0 && count === 1) project.notes.detail(item, SERVED_AT_URL);
  else project.notes.action(item, NOT_OPENED);
}

/**
 * Removes the note that a port is served at the service's URL, for a service that turns out to have no URL.
 */
export function withdrawUrlNote(section: Value, notes: Notes): void {
  for (const item of itemsOf(entryOf(section, "ports"))) notes.withdraw(item, SERVED_AT_URL);
}

/**
 * Resolves conflicts between host ports. If a service reserves port 80 or 443, the other services are not served on this port.
 * Throws if two services reserve the same port, or if a service needs a reserved port for its domains.
 */
export function settlePorts(services: readonly ReadService[], notes: Notes): void {
  const ownerOf = (ports: HostPorts) => services.find(({ service }) => owns(service.template, ports));
  for (const each of services) {
    for (const ports of ownedPorts(each.service.template).map(hostPortsOf)) {
      const other = ownerOf(ports)!;
      if (other === each) continue;
      throw invalid(
        portsOf(each),
        `port ${ports.hostPort}/${ports.protocol} is also published by the service ${other.key}`,
      );
    }
    notePorts(each, notes);
  }
  for (const each of services) {
    const { ports, ownPorts, domains } = each.service.template;
    for (const port of URL_PORTS.filter((port) => port in ports && !ownPorts.includes(port))) {
      const owner = ownerOf(tcpPort(port));
      if (owner === undefined) continue;
      if (domains.length > 0) {
        throw invalid(
          portsOf(each),
          `its domains need port ${port}, which is published by the service ${owner.key}`,
        );
      }
      delete ports[port];
      notes.action(
        portsOf(each),
        `it is not served on port ${port}, which is published by the service ${owner.key}`,
      );
    }
  }
}

/** Adds notes about features that a service's port settings prevent, such as domains or sticky sessions. */
function notePorts(read: ReadService, notes: Notes): void {
  const template = read.service.template;
  if (ownsUrlPort(template)) {
    notes.detail(
      portsOf(read),
      "no other application can have URLs or domains on the ports 80 and 443; to share them, give the container's port alone",
    );
  }
  if (read.service.sticky && Object.keys(httpPortsOf(template)).length === 0) {
    notes.action(portsOf(read), "sticky has no effect without a domain or a port with app_protocol: http");
  }
}

function portsOf({ section }: ReadService): Value {
  return entryOf(section, "ports") ?? section;
}

/**
 * Routes the service's domains to its first container port, by forwarding host ports 80 and 443 unless the
 * service already uses them. Port 80 goes through the HTTP proxy even if it is published, because issuing
 * certificates requires that.
 */
export function servePortAtDomains(value: Value, { template }: ServiceDraft): void {
  const plain = template.publish.findIndex((each) => each.hostPort === URL_PORTS[0] && fitsHttpProxy(each));
  if (plain >= 0) serveAsHttp(template, template.publish.splice(plain, 1)[0]);
  const port = Object.values(template.ports).at(0) ??
    template.publish.find(({ protocol, proxyProtocol }) => protocol === "tcp" && !proxyProtocol)?.port;
  if (port === undefined) {
    throw invalid(value, "the service needs a TCP port in ports, which serves the domains");
  }
  for (const hostPort of freeUrlPorts(template)) template.ports[hostPort] = port;
}

function shortForm(item: Value): PortEntry {
  const text = textOf(item);
  const match = /^(?:(?:(\[[^\]]+\]|[^[\]]*):)?([0-9-]*):)?([0-9-]+)(?:\/([a-z]+)?)?$/i.exec(text);
  if (match === null) {
    throw invalid(item, `"${printable(text)}" is not HOST:CONTAINER, CONTAINER or ADDRESS:HOST:CONTAINER`);
  }
  const [, address = "", published = "", target, protocol = "tcp"] = match;
  return {
    address: address.replace(/^\[|\]$/g, ""),
    published,
    target,
    protocol: protocol.toLowerCase(),
    application: "",
  };
}

function longForm(item: Value): PortEntry {
  const text = (key: string) => {
    const entry = entryOf(item, key);
    return entry === undefined ? "" : textOf(entry);
  };
  return {
    address: text("host_ip"),
    published: text("published"),
    target: textOf(requiredEntry(item, "target")),
    protocol: text("protocol").toLowerCase() || "tcp",
    application: text("app_protocol").toLowerCase(),
    ...portSettings(entryOf(item, "x-hypercore")),
  };
}

function portSettings(extension: Value | undefined): Pick<PortEntry, "proxyProtocol" | "isPublic"> {
  const settings = { proxyProtocol: false, isPublic: false };
  for (const [key, value] of extension === undefined ? [] : entriesOf(extension)) {
    if (key === "proxy_protocol") settings.proxyProtocol = booleanOf(value);
    else if (key === "public") settings.isPublic = booleanOf(value);
    else throw invalid(value, "the supported port settings are proxy_protocol and public");
  }
  return settings;
}

function rangeOf(item: Value, text: string): { first: number; count: number } {
  try {
    return parsePortRange(text);
  } catch (error) {
    throw invalid(item, (error as Error).message, { cause: error });
  }
}
