import { compareTexts } from "../../../runtime/lib/text.ts";
import { HostRules } from "../rules/host_rules.ts";
import { openRule, type PathRule } from "../rules/path_rule.ts";
import type { Destination, Outage, Route } from "../types.ts";
import { Claims } from "./claims.ts";
import { ReplicaSet } from "./replica_set.ts";

/** A workload or service that a host name or a path routes to. */
export type Target = Route | Outage | ReplicaSet;

/** What a host name routes to: either one target for all requests, or a set of rules by path. */
export type Host = Target | HostRules<Target>;

/** A target's claim to a host name. The lowest `rank` wins. */
interface Claim<T = Target> {
  rank: number;
  target: T;
}

/**
 * Priorities for resolving conflicts over the first label of a host name. The label can be a workload's id, a
 * workload's name (`alias`), a service's name, or the name of a standby service. The lowest number wins. For
 * a workload on an unreachable node, the number is increased by one.
 */
const LABEL = { id: 0, alias: 2, service: 4, standby: 5 };
/**
 * Priorities with which workloads claim a domain, a port or a workload id. The lowest number wins a conflict.
 */
const ACTIVE = 0, STANDBY = 1, LOST = 2;
/** The pseudo host name that a workload or service claims in order to get all requests on a host port. */
const ALL_NAMES = "";

/**
 * The workloads and services of one host port. Conflicts between host names are resolved identically on every
 * node:
 *
 * - The order of precedence is: workload ids, workload names, service names, domains.
 * - If two workloads have the same name, the lower id wins. If they have the same domain, the older workload
 *   wins.
 * - A workload that is down keeps its host names, unless the node is unreachable.
 */
export class PortRoutes {
  /** Workloads by id, including hidden workloads, which have no host names. */
  readonly workloads = new Claims<Claim<Route | Outage>, Route | Outage>({
    compare: (a, b) => a.rank - b.rank,
    decide: ([{ target }]) => target,
  });
  /** Targets by the first label of the host name: a workload id, workload name or service name. */
  readonly labels = new Claims<Claim & { host?: Host }, Host>({
    compare: (a, b) =>
      a.rank - b.rank || (a.rank < LABEL.service ? compareIds : compareAges)(a.target, b.target),
    decide: ([{ target, host }]) => host ?? target,
  });
  /** Targets by full host name. A wildcard such as `*.example.org` matches exactly one label. */
  readonly domains = new Claims<Claim & { rule: PathRule }, Host>({
    compare: compareClaims,
    decide: hostOfDomain,
  });
  readonly #owners = new Claims<Claim, Target>({ compare: compareClaims, decide: ([{ target }]) => target });
  /**
   * Number of workloads and services that the proxy routes to on this port. `#http2` counts those that speak
   * HTTP/2.
   */
  #targets = 0;
  #http2 = 0;

  /** Catch-all target for all other host names. Only set if the port belongs to a workload or service. */
  get owner(): Target | undefined {
    return this.#owners.get(ALL_NAMES);
  }

  /** Whether a workload on the port speaks HTTP/2. */
  get hasHttp2(): boolean {
    return this.#http2 > 0;
  }

  get isEmpty(): boolean {
    return this.#targets === 0;
  }

  /**
   * Adds a workload or service to this port's routes, and returns a function that removes it again. Both take
   * effect at the next {@linkcode settle}.
   */
  add(target: Target): () => void {
    const withdrawals = target instanceof ReplicaSet
      ? this.#claimForService(target)
      : this.#claimForWorkload(target);
    const http2 = Number(target.isHttp2 === true);
    this.#targets++;
    this.#http2 += http2;
    return () => {
      for (const withdraw of withdrawals) withdraw();
      this.#targets--;
      this.#http2 -= http2;
    };
  }

  /**
   * Recomputes which workload or service each host name leads to, for the names whose routes have changed.
   */
  settle(): void {
    for (const claims of [this.workloads, this.labels, this.domains, this.#owners]) claims.settle();
  }

  #claimForWorkload(target: Route | Outage): (() => void)[] {
    const isLost = "isLost" in target && target.isLost === true;
    const rank = isLost ? LOST : ACTIVE;
    const label = (name: string, rank: number) =>
      this.labels.add(name, { target, rank: rank + Number(isLost) });
    return [
      this.workloads.add(target.id, { target, rank }),
      ...target.isHidden
        ? []
        : [label(target.id, LABEL.id), ...target.aliases.map((alias) => label(alias, LABEL.alias))],
      ...this.#claimAllPaths({ target, rank }),
    ];
  }

  #claimForService(target: ReplicaSet): (() => void)[] {
    const { rules, aliases, isStandby } = target;
    const rank = isStandby ? STANDBY : ACTIVE;
    const host = rules === undefined ? target : rulesOfAliases(target);
    const label = { target, host, rank: isStandby ? LABEL.standby : LABEL.service };
    return [
      ...host === undefined ? [] : aliases.map((alias) => this.labels.add(alias, label)),
      ...rules?.filter(({ domain }) => domain !== "").map((rule) =>
        this.domains.add(rule.domain, { target, rank, rule })
      ) ??
        this.#claimAllPaths({ target, rank }),
    ];
  }

  /**
   * Routes all URL paths of a target's domains to the target. Used for targets without path rules. If the
   * target owns the host port, it also becomes the port's default. Returns functions that remove these
   * routes.
   */
  #claimAllPaths(claim: Claim): (() => void)[] {
    const { domains = [], ownsPort } = claim.target;
    return [
      ...domains.map((domain) => this.domains.add(domain, { ...claim, rule: openRule(domain) })),
      ...ownsPort ? [this.#owners.add(ALL_NAMES, claim)] : [],
    ];
  }
}

/**
 * Decides what a domain routes to. If any service has path rules for the domain, all claimants share the
 * domain by path. Otherwise the first claim wins.
 */
function hostOfDomain(claims: readonly (Claim & { rule: PathRule })[]): Host {
  if (!claims.some(({ target }) => target instanceof ReplicaSet && target.rules)) return claims[0].target;
  const shared = new HostRules<Target>();
  for (const { rule, target } of claims) shared.add(rule, target);
  return shared;
}

/**
 * Returns the path rules for the host names that the cluster generates for a service below the base domain.
 * Returns undefined if there are no such rules, in which case these names are not served.
 */
function rulesOfAliases(service: ReplicaSet): HostRules<Target> | undefined {
  let rules: HostRules<Target> | undefined;
  for (const rule of service.rules ?? []) {
    if (rule.domain === "") {
      (rules ??= new HostRules(service.isPrivate, service.staysPrivate)).add(rule, service);
    }
  }
  return rules;
}

function compareClaims(a: Claim, b: Claim): number {
  return a.rank - b.rank || compareAges(a.target, b.target);
}

function compareIds(a: Destination, b: Destination): number {
  return compareTexts(a.id, b.id);
}

function compareAges(a: Destination, b: Destination): number {
  return (a.createdAtMs ?? 0) - (b.createdAtMs ?? 0) || compareIds(a, b);
}
