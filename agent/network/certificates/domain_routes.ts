import { fairShares } from "../../../runtime/lib/fair_share.ts";
import { Tally } from "../../../runtime/lib/tally.ts";
import type { ServedPort } from "../../cluster/core/routing/route_set.ts";
import {
  type Destination,
  HTTPS_PORT,
  PLAIN_HTTP_PORT,
  type RouteChanges,
  type RouteGroup,
} from "../../proxy/mod.ts";
import { destinationsOf, storeGroups } from "../../proxy/routing/route_groups.ts";
import { overlap, tcpPort } from "../../spec/ports.ts";

/** Maximum number of domains that get certificates; see {@linkcode chosenDomains}. */
export const MAX_SECURED_DOMAINS = 4_096;
/**
 * Matches domains directly below a public suffix, such as `example.org` and `example.co.uk`. Approximates the Public Suffix List.
 */
const SITE = /^[^.*]+\.(?:(?:ac|co|com|edu|gov|net|or|org)\.[a-z]{2}|[^.]+)$/;

const NO_DOMAINS: ReadonlySet<string> = new Set();

/** The certificates that are installed in the proxy. */
export interface HeldCertificates {
  /**
   * The domains that have a certificate. The set keeps its identity until the domains change, so it can be
   * compared by reference.
   */
  names: ReadonlySet<string>;
  /** Whether there is a wildcard certificate for the cluster's base domain. */
  hasWildcard?: boolean;
  covers: (destination: Destination) => boolean;
}

/**
 * Tracks the routes to find the domains that need certificates, and adds HTTPS routes for the domains that
 * have a certificate.
 */
export class DomainRoutes {
  readonly #groups = new Map<string, RouteGroup>();
  readonly #domains = new Tally<string>();
  /** Ids of the workloads and services that own port 443. */
  readonly #owners = new Tally<string>();
  #served?: readonly ServedPort[];
  #publishesHttps = false;
  #names?: ReadonlySet<string>;
  #hasWildcard?: boolean;
  #toSecure?: ReadonlySet<string>;

  /** Whether port 443 belongs to a workload that terminates TLS itself. */
  get isPortTaken(): boolean {
    return this.#publishesHttps || this.#owners.size > 0;
  }

  /** Returns the domains of all workloads and services, on any port. */
  all(): Set<string> {
    return new Set(this.#groups.values().flatMap(destinationsOf).flatMap(({ domains = [] }) => domains));
  }

  /**
   * Domains that need a certificate, which are the domains of workloads and services on port 80 or 443. Empty
   * if port 443 belongs to a workload that terminates TLS itself. The set keeps its identity until the
   * domains change.
   */
  get toSecure(): ReadonlySet<string> {
    if (this.isPortTaken) return NO_DOMAINS;
    const all = this.#domains;
    return this.#toSecure ??= new Set(
      all.size <= MAX_SECURED_DOMAINS ? all.keys() : chosenDomains([...all.keys()]),
    );
  }

  /**
   * Applies changes to the proxy's routes, and returns the changes with HTTPS routes added. Returns all
   * routes, not just the changed ones, if the certificates have changed or if a workload has started or
   * stopped publishing the HTTPS port.
   */
  add(
    changes: RouteChanges,
    { served, certificates }: { served: readonly ServedPort[]; certificates: HeldCertificates },
  ): RouteChanges {
    storeGroups(this.#groups, changes);
    for (const [key, group] of changes) this.#count(key, destinationsOf(group));
    const wasPublished = this.#publishesHttps;
    if (served !== this.#served) {
      this.#publishesHttps = served.some((port) => overlap(port, tcpPort(HTTPS_PORT)));
    }
    const isSame = wasPublished === this.#publishesHttps && certificates.names === this.#names &&
      certificates.hasWildcard === this.#hasWildcard;
    [this.#served, this.#names, this.#hasWildcard] = [served, certificates.names, certificates.hasWildcard];
    const affected = isSame ? changes : new Map([...changes, ...this.#groups]);
    if (this.#publishesHttps) return affected;
    return new Map(affected.entries().map(([key, group]) => [key, withHttps(group, certificates.covers)]));
  }

  #count(key: string, all: readonly Destination[]): void {
    const owners = all.filter(({ hostPort, ownsPort }) => ownsPort && hostPort === HTTPS_PORT);
    this.#owners.set(key, owners.map(({ id }) => id));
    const { added, removed } = this.#domains.set(
      key,
      all.filter(isOnStandardPort).flatMap(({ domains = [] }) => domains),
    );
    if (added.length + removed.length > 0) this.#toSecure = undefined;
  }
}

/**
 * Divides the certificates fairly among the parent domains, so that a tenant with a wildcard displaces no other
 * site. Below one parent, domains are chosen in alphabetical order.
 */
function chosenDomains(domains: readonly string[]): string[] {
  const byParent = Map.groupBy(domains.toSorted(), (domain) => domain.slice(domain.indexOf(".")));
  return fairShares([...byParent.values()], MAX_SECURED_DOMAINS, ({ length }) => length)
    .flatMap(([siblings, share]) => siblings.slice(0, share));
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
 * Adds HTTPS for workloads and services that have a certificate but no HTTPS route, by copying each route on
 * port 80 to the HTTPS port.
 */
function withHttps(group: RouteGroup, hasCertificate: (destination: Destination) => boolean): RouteGroup {
  const all = destinationsOf(group);
  const isServed = new Set(all.filter(({ hostPort }) => hostPort === HTTPS_PORT).map(({ id }) => id));
  const isSecured = new Set(
    all.filter((each) => each.hostPort === PLAIN_HTTP_PORT && !isServed.has(each.id) && hasCertificate(each))
      .map(({ id }) => id),
  );
  if (isSecured.size === 0) return group;
  const { routes, outages = [], services = [] } = group;
  // If a service gets HTTPS routes, give them to its replicas too, which have no domains of their own to
  // match a certificate.
  for (const { id, replicas } of services) {
    if (isSecured.has(id)) { for (const replica of replicas) isSecured.add(replica.id); }
  }
  const withCopies = <T extends Destination>(destinations: readonly T[]) => [
    ...destinations,
    ...destinations.filter(({ id, hostPort }) => hostPort === PLAIN_HTTP_PORT && isSecured.has(id))
      .map((destination) => ({ ...destination, hostPort: HTTPS_PORT })),
  ];
  return { routes: withCopies(routes), outages: withCopies(outages), services: withCopies(services) };
}

function isOnStandardPort({ hostPort }: Destination): boolean {
  return hostPort === HTTPS_PORT || hostPort === PLAIN_HTTP_PORT;
}
