import type { RouteSet } from "../../cluster/state/route_set.ts";
import { type Destination, HTTPS_PORT, PLAIN_HTTP_PORT } from "../../proxy/mod.ts";
import { overlap, tcpPort } from "../../spec/ports.ts";

/** Maximum number of domains that get certificates. If there are more, the first ones in alphabetical order take precedence. */
export const MAX_SECURED_DOMAINS = 4_096;
/**
 * Matches domains directly below a public suffix, such as `example.org` and `example.co.uk`. Approximates the Public Suffix List.
 */
const SITE = /^[^.*]+\.(?:(?:ac|co|com|edu|gov|net|or|org)\.[a-z]{2}|[^.]+)$/;

/**
 * Returns the domains that need a certificate: those of workloads and services on port 80 or 443. Empty if port 443 belongs to a
 * workload that terminates TLS itself.
 */
export function domainsToSecure(set: RouteSet): Set<string> {
  const all = destinationsOf(set);
  if (publishesHttps(set) || all.some(({ hostPort, ownsPort }) => ownsPort && hostPort === HTTPS_PORT)) {
    return new Set();
  }
  const domains = new Set(all.filter(isOnStandardPort).flatMap(({ domains = [] }) => domains));
  return domains.size <= MAX_SECURED_DOMAINS
    ? domains
    : new Set([...domains].sort().slice(0, MAX_SECURED_DOMAINS));
}

/**
 * Returns additional domains that only redirect, each mapped to its target: `www.example.org` to `example.org`, or vice versa.
 * Domains that a workload uses are omitted.
 */
export function siblingsOf(domains: ReadonlySet<string>): Map<string, string> {
  const siblings = new Map<string, string>();
  for (const domain of domains) {
    const bare = domain.replace(/^www\./, "");
    const sibling = bare === domain ? `www.${domain}` : bare;
    if (SITE.test(bare) && !domains.has(sibling)) siblings.set(sibling, domain);
  }
  return siblings;
}

/**
 * Adds HTTPS for workloads and services that have a certificate but no route on port 443: copies their routes on port 80 to port
 * 443.
 */
export function withHttps(set: RouteSet, hasCertificate: (destination: Destination) => boolean): RouteSet {
  const all = destinationsOf(set);
  const isServed = new Set(all.filter(({ hostPort }) => hostPort === HTTPS_PORT).map(({ id }) => id));
  const isSecured = new Set(
    all.filter((each) => each.hostPort === PLAIN_HTTP_PORT && !isServed.has(each.id) && hasCertificate(each))
      .map(({ id }) => id),
  );
  if (isSecured.size === 0 || publishesHttps(set)) return set;
  const { routes, outages = [], services = [] } = set;
  // The replicas of a service have no domains of their own, so the service's certificate applies to them.
  for (const { id, replicas } of services) {
    if (isSecured.has(id)) { for (const replica of replicas) isSecured.add(replica.id); }
  }
  const withCopies = <T extends Destination>(destinations: readonly T[]) => [
    ...destinations,
    ...destinations.filter(({ id, hostPort }) => hostPort === PLAIN_HTTP_PORT && isSecured.has(id))
      .map((destination) => ({ ...destination, hostPort: HTTPS_PORT })),
  ];
  return { ...set, routes: withCopies(routes), outages: withCopies(outages), services: withCopies(services) };
}

function publishesHttps({ served = [] }: RouteSet): boolean {
  return served.some((port) => overlap(port, tcpPort(HTTPS_PORT)));
}

function destinationsOf(
  { routes, outages = [], services = [] }: RouteSet,
): readonly Destination[] {
  return [...routes, ...outages, ...services];
}

function isOnStandardPort({ hostPort }: Destination): boolean {
  return hostPort === HTTPS_PORT || hostPort === PLAIN_HTTP_PORT;
}
