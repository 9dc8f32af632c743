import { hostPortsOf, hostPortsText } from "../../../agent/spec/ports.ts";
import type { ReadService } from "../dependencies.ts";
import type { Notes } from "../notes.ts";
import { entryOf } from "../value.ts";
import { URL_PORTS, withdrawUrlNote } from "./ports.ts";

/**
 * Closes the ports of services that have only internal networks, as Docker does. What `x-hypercore` opens stays open:
 * domains, routes and public ports.
 */
export function closeInternalPorts(services: readonly ReadService[], notes: Notes): void {
  for (
    const { section, service: { template } } of services.filter(({ service }) => service.template.internal)
  ) {
    const { publish, publicPorts, domains, ports } = template;
    const closed = Object.keys(ports).map(Number).filter((port) =>
      !publicPorts.includes(String(port)) && !(domains.length > 0 && URL_PORTS.includes(port))
    );
    template.publish = publish.filter((port) => publicPorts.includes(hostPortsText(hostPortsOf(port))));
    if (closed.length === 0 && template.publish.length === publish.length) continue;
    for (const port of closed) delete ports[port];
    template.ownPorts = template.ownPorts.filter((port) => port in ports);
    template.http2Ports = template.http2Ports.filter((port) => port in ports);
    if (closed.includes(URL_PORTS[0])) withdrawUrlNote(section, notes);
    notes.action(
      entryOf(section, "ports") ?? section,
      "as in Docker, a service with only internal networks publishes no port; to open one, add another network",
    );
  }
}
