import { create } from "@bufbuild/protobuf";
import { PublishedPortSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { printable } from "../../output/mod.ts";
import { parsePort } from "../../parse/host_port.ts";
import type { ReadService } from "../dependencies.ts";
import { entryOf, invalid, itemsOf, type Notes, requiredEntry, textOf, type Value } from "../value.ts";
import type { ServiceDraft } from "./service_draft.ts";

/** Host ports for HTTP and HTTPS. Several services can share them, because the proxies route by host name. */
const URL_PORTS = [80, 443];
/** Maximum number of ports in a range. */
const MAX_RANGE = 64;

/** An entry of `ports` in its long form. `published` and `target` are single ports or ranges. */
interface PortEntry {
  address: string;
  published: string;
  target: string;
  protocol: string;
  /** Application protocol, such as `http` or `grpc`; empty if unknown. */
  application: string;
}

/**
 * Reads `ports`. A TCP host port is reserved for the service on all nodes, and accepts requests with any Host header. A container
 * port without a host port is served at the service's URL.
 */
export function readPorts(value: Value, draft: ServiceDraft): void {
  const served: [Value, PortEntry][] = [];
  for (const item of itemsOf(value)) {
    const entry = item.kind === "mapping" ? longForm(item) : shortForm(item);
    const { notes } = draft.project;
    if (!["tcp", "udp"].includes(entry.protocol)) throw invalid(item, "the protocol must be tcp or udp");
    if (!["", "0.0.0.0", "::", "*"].includes(entry.address)) {
      notes.add(
        item,
        `the port is not opened, because it would be open on all addresses of every node, not only on ${entry.address}; ` +
          `other services reach it by the service's name`,
      );
    } else if (entry.published !== "") publish(item, entry, draft);
    else if (entry.protocol === "udp") {
      notes.add(item, "the port is not opened, because no port of the nodes is given");
    } else served.push([item, entry]);
  }
  // Last, because the service's URL only gets the ports 80 and 443 if no other entry publishes them.
  for (const [item, entry] of served) serveAtUrl(item, entry, draft);
}

function publish(
  item: Value,
  { published, target, protocol, application }: PortEntry,
  { template, project }: ServiceDraft,
) {
  const hostPorts = rangeOf(item, published);
  const ports = rangeOf(item, target);
  if (ports.length === 1 && hostPorts.length > 1) {
    project.notes.add(item, `port ${hostPorts[0]} is used, the first of the range`);
    hostPorts.length = 1;
  }
  if (ports.length !== hostPorts.length) throw invalid(item, "the two ranges have different lengths");
  ports.forEach((port, index) => {
    const hostPort = hostPorts[index];
    const other = protocol === "tcp"
      ? template.ports[hostPort]
      : template.publish.find((each) => each.hostPort === hostPort)?.port;
    if (other !== undefined && other !== port) {
      throw invalid(item, `port ${hostPort} also leads to port ${other}`);
    }
    if (other !== undefined) return;
    if (protocol === "udp") {
      template.publish.push(create(PublishedPortSchema, { hostPort, port, protocol }));
      return;
    }
    template.ports[hostPort] = port;
    template.ownPorts.push(hostPort);
    if (/^(h2c|http2|grpc)$/.test(application)) template.http2Ports.push(hostPort);
  });
}

function serveAtUrl(item: Value, { target }: PortEntry, { template, project }: ServiceDraft): void {
  const [port, ...others] = rangeOf(item, target);
  const free = URL_PORTS.filter((hostPort) => template.ports[hostPort] === undefined);
  for (const hostPort of free) template.ports[hostPort] = port;
  project.notes.add(
    item,
    free.length === 0 || others.length > 0
      ? "the port is not opened, because no port of the nodes is given"
      : "no port of the nodes is given, so it is served at the service's URL, for HTTP only",
  );
}

/**
 * Resolves conflicts between host ports. If a service reserves port 80 or 443, the other services are not served on this port.
 * Throws if two services reserve the same port, or if a service needs a reserved port for its domains.
 */
export function settlePorts(services: readonly ReadService[], notes: Notes): void {
  const owners = new Map<string, ReadService>();
  for (const each of services) {
    const { ownPorts, publish } = each.service.template!;
    const keys = [...ownPorts.map((port) => `${port}/tcp`), ...publish.map((port) => `${port.hostPort}/udp`)];
    for (const key of keys) {
      const other = owners.get(key);
      if (other !== undefined) {
        throw invalid(portsOf(each), `port ${key} also belongs to the service ${other.key}`);
      }
      owners.set(key, each);
    }
  }
  for (const each of services) {
    const { ports, ownPorts, domains } = each.service.template!;
    for (const port of URL_PORTS.filter((port) => port in ports && !ownPorts.includes(port))) {
      const owner = owners.get(`${port}/tcp`);
      if (owner === undefined) continue;
      if (domains.length > 0) {
        throw invalid(
          portsOf(each),
          `its domains need port ${port}, which belongs to the service ${owner.key}`,
        );
      }
      delete ports[port];
      notes.add(portsOf(each), `it is not served on port ${port}, which belongs to the service ${owner.key}`);
    }
  }
}

function portsOf({ section }: ReadService): Value {
  return entryOf(section, "ports") ?? section;
}

/**
 * Routes the service's domains to its first container port. For this purpose, forwards host ports 80 and 443 to it, unless the
 * service already uses them.
 */
export function servePortAtDomains(value: Value, { template }: ServiceDraft): void {
  const [port] = Object.values(template.ports);
  if (port === undefined) {
    throw invalid(value, "the service needs a TCP port in ports, which serves the domains");
  }
  for (const hostPort of URL_PORTS) template.ports[hostPort] ??= port;
}

function shortForm(item: Value): PortEntry {
  const text = textOf(item);
  const match = /^(?:(?:(\[[^\]]+\]|[^:[\]]*):)?([0-9-]*):)?([0-9-]+)(?:\/([a-z]+))?$/.exec(text);
  if (match === null) {
    throw invalid(item, `"${printable(text)}" is not HOST:CONTAINER, CONTAINER or ADDRESS:HOST:CONTAINER`);
  }
  const [, address = "", published = "", target, protocol = "tcp"] = match;
  return { address: address.replace(/^\[|\]$/g, ""), published, target, protocol, application: "" };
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
    protocol: text("protocol") || "tcp",
    application: text("app_protocol"),
  };
}

/** Parses `PORT` or `FIRST-LAST`. Returns all ports of the range. */
function rangeOf(item: Value, text: string): number[] {
  const [first, last = first, ...more] = text.split("-");
  try {
    const [from, to] = [parsePort(first), parsePort(last)];
    if (from > to || more.length > 0) throw new Error(`"${text}" is not FIRST-LAST`);
    if (to - from >= MAX_RANGE) throw new Error(`"${text}" has more than ${MAX_RANGE} ports`);
    return Array.from({ length: to - from + 1 }, (_, index) => from + index);
  } catch (error) {
    throw invalid(item, (error as Error).message, { cause: error });
  }
}
