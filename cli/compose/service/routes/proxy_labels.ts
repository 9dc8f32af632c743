import { hasProxyLabels, hasRoutes } from "../../../../agent/spec/labels.ts";
import type { ReadService } from "../../dependencies.ts";
import type { Notes } from "../../notes.ts";
import { URL_PORTS, withdrawUrlNote } from "../ports.ts";
import { entryOf } from "../../value.ts";

/**
 * Removes the URL of each service that has labels for Traefik or Caddy, because the URL would bypass the
 * protections in those labels. A service with `domains` or `routes` keeps them, and gets a warning.
 */
export function closeLabeledUrls(services: readonly ReadService[], notes: Notes): void {
  for (const { key, section, service } of services.filter(({ service }) => hasProxyLabels(service))) {
    if (hasRoutes(service)) {
      notes.exposure(entryOf(section, "x-hypercore") ?? section, {
        text: "labels for Traefik or Caddy do not protect these domains and routes",
        subject: key,
        sentence: (names) => `labels for Traefik or Caddy do not protect the domains and routes of ${names}`,
      });
      continue;
    }
    const { ports, ownPorts } = service.template;
    for (const port of URL_PORTS.filter((each) => each in ports && !ownPorts.includes(each))) {
      delete ports[port];
      withdrawUrlNote(section, notes);
      notes.action(
        entryOf(section, "ports") ?? section,
        "the service gets no URL, because that would bypass its labels for Traefik or Caddy",
      );
    }
  }
}
