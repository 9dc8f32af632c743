import { createHash } from "node:crypto";
import type { Service } from "../../../proxy/mod.ts";
import {
  claimOf,
  isProtected,
  matchesPath,
  openRule,
  type PathRule,
} from "../../../proxy/rules/path_rule.ts";
import { coversDomain } from "../../../spec/domain.ts";
import type { PlannedService } from "../core/routing/service_plan.ts";

/** A service with rules or domains, as a revision has it. `id` and `aliases` are those of {@linkcode PlannedService}. */
export interface StoredService extends Pick<Service, "id" | "aliases" | "domains" | "rules"> {
  /** The ports of the HTTP proxy that it shares with others. */
  hostPorts: readonly number[];
  replicaIds: readonly string[];
}

/** The routes of an application. Its rules are only in its sealed revisions, because they contain hashes of passwords. */
export interface ApplicationRules {
  /**
   * The revisions whose replicas may serve. The first is in force: the serving one, or the desired one before any serves. Equal rules are
   * the same object.
   */
  revisions: readonly (readonly StoredService[])[];
  /** Set while the desired or the serving revision cannot be read. The rules may then change without notice. */
  isIncomplete?: boolean;
}

/** Source of the rules of applications. Implemented by `AppStore`. */
export interface StoredRules {
  rulesOf(application: string): ApplicationRules;
}

/**
 * Returns the services of an application with the routes of its revisions (rules 7d and 7e of docs/development/rules.md). `planned` are
 * those that have replicas. A route that no replica can serve leads to a service without any, which answers 503 behind its protections.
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
  // Services are updated one by one. One that has given up a protected path, or not taken it yet, must not leave it to another's replicas.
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
 * Returns a digest of all that decides who may reach the services with protections; undefined if there are none. It depends neither on
 * their order nor on their ports, so that nodes can compare it.
 */
export function protectionsVersion(services: readonly Pick<Service, "id" | "rules">[]): string | undefined {
  // An application may rely on never getting a path, or a client's own value of a header.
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
  return createHash("sha256").update([...new Set(texts)].sort().join()).digest("hex").slice(0, 16);
}

/**
 * Returns a service with its rules, if it has any. While its replicas differ, as in an update or a rollback, the newest rules apply, and
 * replicas with other rules get no requests. Replicas without rules serve behind them. A replica whose rules this node has not received
 * gets no requests.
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

/** Returns an entry for each port of a service. Each yields a path only to a service that a rollout has selected for the same path. */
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
