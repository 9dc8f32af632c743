import { sha256Hex } from "../../../runtime/lib/digests.ts";
import type { Service } from "../../proxy/mod.ts";
import { claimOf, isProtected, matchesPath, openRule, type PathRule } from "../../proxy/rules/path_rule.ts";
import { coversDomain } from "../../spec/domain.ts";
import type { PlannedService } from "../core/routing/service_plan.ts";

/**
 * A service that has routing rules or domains, as stored in a revision. `id` and `aliases` are the same as in
 * {@linkcode PlannedService}.
 */
export interface StoredService extends Pick<Service, "id" | "aliases" | "domains" | "rules"> {
  /** The HTTP proxy ports that the service shares with other services. */
  hostPorts: readonly number[];
  replicaIds: readonly string[];
  /** See `HttpRouting.has_host_port`. */
  hasHostPort?: boolean;
}

/**
 * The routing rules of an application. They are stored only in the application's encrypted revisions, because
 * they contain password hashes.
 */
export interface ApplicationRules {
  /**
   * The services with their routing rules, for each revision of the application whose replicas may be
   * serving. The first entry is the revision in force: the serving revision, or the desired revision if none
   * is serving yet. Equal rules are represented by the same object.
   */
  revisions: readonly (readonly StoredService[])[];
  /**
   * Set while this node cannot read the application's desired or serving revision. The routing rules may then
   * change without a notification, once the revision becomes readable.
   */
  isIncomplete?: boolean;
  /** Ids of the services whose URLs stay private although the cluster has a base URL. */
  privateIds?: readonly string[];
}

/** Source of the rules of applications. Implemented by `AppStore`. */
export interface StoredRules {
  rulesOf(application: string): ApplicationRules;
}

/**
 * Returns an application's services, combined with the routes stored in its revisions (rules 7d and 7e of
 * docs/development/rules.md). `planned` are the services that have replicas. A route that no replica can
 * serve leads to a service without replicas, which applies the route's access restrictions and then responds
 * with status 503.
 */
export function withStoredRoutes(
  planned: readonly PlannedService[],
  { revisions }: ApplicationRules,
): Service[] {
  const [inForce = []] = revisions;
  const ofReplicas = new Map(
    revisions.toReversed().flatMap((revision) =>
      revision.flatMap(({ replicaIds, rules }) => replicaIds.map((id) => [id, { revision, rules }] as const))
    ),
  );
  const running = planned.map((service) =>
    withRules(service, {
      rulesOf: (id) => ofReplicas.get(id)?.rules,
      inForce: inForce.find(({ id }) => id === service.id)?.rules,
    })
  );
  const absent = inForce.filter(({ id }) =>
    !running.some((each) => each.id === id && each.rules?.length !== 0)
  );
  const services = [...running, ...absent.flatMap(withoutReplicas)];
  const claimed = new Set(services.flatMap(rulesFor).map(claimOf));
  // During an update, services change one by one, so a path with access restrictions may briefly belong to no
  // running service. Reserve such a path with an entry without replicas. Otherwise its requests would fall
  // through to another service's wider route, without the restrictions.
  const reserved = revisions.flatMap((revision) => {
    const served = running.filter(({ replicas }) =>
      replicas.some(({ id }) => ofReplicas.get(id)?.revision === revision)
    )
      .flatMap(rulesFor);
    return revision.flatMap((stored) => {
      const rules = (stored.rules ?? []).filter((rule) =>
        rule.domain !== "" && isProtected(rule) && !claimed.has(claimOf(rule)) &&
        served.some((wider) => coversDomain(wider.domain, rule.domain) && matchesPath(wider, rule.path))
      );
      return rules.length > 0 ? withoutReplicas({ ...stored, rules }) : [];
    });
  });
  return [...services, ...reserved];
}

/**
 * Returns a digest of all rules that decide who may reach the protected services; undefined if no service is
 * protected. The digest depends neither on the order of the services nor on their ports, so that nodes can
 * compare it.
 */
export function protectionsVersion(services: readonly Pick<Service, "id" | "rules">[]): string | undefined {
  // Excluded paths and overwritten request headers count as protections too. An application may rely on never
  // receiving a path, or on a header that clients cannot set.
  const restricts = (rule: PathRule) => isProtected(rule) || rule.excluded || rule.requestHeaders;
  const texts = services.filter(({ rules }) => rules?.some(restricts)).flatMap(({ id, rules }) =>
    rules!.map((
      { domain, path, match, excluded = [], allow, users, isRefused, stripPrefixes, requestHeaders = [] },
    ) =>
      JSON.stringify([id, domain, path, match, excluded, allow, users, isRefused, stripPrefixes]) +
      requestHeaders.map(({ name }) => name).join()
    )
  );
  if (texts.length === 0) return undefined;
  return sha256Hex([...new Set(texts)].sort().join()).slice(0, 16);
}

/**
 * Returns a service with its HTTP routing rules added, if it has any.
 *
 * During an update or a rollback, the replicas can have different rules. The newest rules then apply, and
 * requests go only to replicas that have these rules or none at all. A replica is also skipped if this node
 * has not received its rules yet.
 */
function withRules(
  { ruledIds = [], ...service }: PlannedService,
  { rulesOf, inForce }: { rulesOf: (id: string) => Service["rules"]; inForce: Service["rules"] },
): Service {
  if (ruledIds.length === 0 && inForce === undefined) return service;
  const rules = ruledIds.map(rulesOf).find((each) => each !== undefined) ?? inForce ?? [];
  return {
    ...service,
    rules,
    domains: domainsOf(rules),
    replicas: service.replicas.filter(({ id }) => !ruledIds.includes(id) || rulesOf(id) === rules),
  };
}

/**
 * Returns placeholder routes for a service that has no replicas, one per port. They keep requests for the
 * service's paths from reaching another service, unless a rollout has assigned the same path to that service.
 */
function withoutReplicas({ id, aliases, domains, rules, hostPorts }: StoredService): Service[] {
  const service = { id, aliases, rules, domains: rules ? domainsOf(rules) : domains };
  return hostPorts.map((hostPort) => ({ ...service, hostPort, isStandby: true, replicas: [] }));
}

function rulesFor({ rules, domains = [] }: Service): readonly PathRule[] {
  return rules ?? domains.map(openRule);
}

function domainsOf(rules: readonly PathRule[]): string[] {
  return [...new Set(rules.map(({ domain }) => domain))].filter((domain) => domain !== "");
}
