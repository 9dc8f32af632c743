import { sha256Hex } from "../../../runtime/lib/digests.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { coversDomain } from "../../../runtime/lib/domains.ts";
import {
  ALL_IPV4,
  allowsQueries,
  type EgressRule,
  intersectPorts,
  MAX_NETWORK_RULES,
  type NetworkRules,
} from "../../../runtime/contract/network_rules.ts";
import { intersectCidr } from "./networks.ts";
import { defined, type NodeRules, type Permissions, type Policy } from "./policy.ts";

/**
 * Combines the cluster's policy with the policy of a spawn request, so that a workload must comply with both. The stricter of two
 * limits applies, lists are intersected, and constraints are merged. If one policy is enforcing and the other permissive, their
 * limits are not combined: violations of the permissive policy are only reported. The request's score weights take precedence,
 * because they only affect the order of eligible nodes. Throws `exhausted` if the result has too many network rules.
 */
export function tighten(cluster: Policy, spawn: Policy): Policy {
  const scoring = spawn.scoring ?? cluster.scoring;
  if (cluster.mode !== spawn.mode) {
    const [enforcing, permissive] = cluster.mode === "enforce" ? [cluster, spawn] : [spawn, cluster];
    return {
      ...enforcing,
      ...named(cluster, spawn),
      onFailure: failure(cluster, spawn),
      scoring,
      rules: withPreferences(enforcing.rules, permissive.rules),
      advisory: enforcing.advisory === undefined ? permissive : tighten(enforcing.advisory, permissive),
    };
  }
  const advisory = combine(cluster.advisory, spawn.advisory, tighten);
  const network = tightenNetwork(cluster.network, spawn.network);
  return {
    ...named(cluster, spawn),
    mode: cluster.mode,
    onFailure: failure(cluster, spawn),
    rules: tightenRules(cluster.rules, spawn.rules),
    permissions: tightenPermissions(cluster.permissions, spawn.permissions),
    ...(network !== undefined && { network }),
    ...(scoring !== undefined && { scoring }),
    ...(advisory !== undefined && { advisory }),
  };
}

/**
 * Returns the intersection of two sets of network rules. Absent rules permit everything. Throws `exhausted` if the result has more
 * than {@linkcode MAX_NETWORK_RULES} egress rules.
 */
export function tightenNetwork(
  a: NetworkRules | undefined,
  b: NetworkRules | undefined,
): NetworkRules | undefined {
  if (a === undefined || b === undefined) return a ?? b;
  const egress = combine(a.egress, b.egress, intersectEgress);
  const egressIpv6 = a.egress === undefined || b.egress === undefined
    ? a.egressIpv6 ?? b.egressIpv6
    : intersectEgress(a.egressIpv6 ?? [], b.egressIpv6 ?? []);
  const egressDomains = intersectDomains(a, b);
  const ingressPorts = combine(a.ingressPorts, b.ingressPorts, intersectPorts);
  return {
    ...(egress !== undefined && { egress }),
    ...(egressIpv6?.length && { egressIpv6 }),
    ...(egressDomains !== undefined && { egressDomains }),
    ...(ingressPorts !== undefined && { ingressPorts }),
  };
}

function named(cluster: Policy, spawn: Policy): Pick<Policy, "id" | "name" | "description"> {
  const digest = sha256Hex(`${cluster.id}\n${spawn.id}`);
  return {
    id: `sha256:${digest}`,
    name: `${cluster.name}+${spawn.name}`,
    description: `${cluster.name}, tightened by ${spawn.name}`,
  };
}

function failure(cluster: Policy, spawn: Policy): Policy["onFailure"] {
  return cluster.onFailure === "permissive" && spawn.onFailure === "permissive" ? "permissive" : "refuse";
}

function tightenRules(a: NodeRules, b: NodeRules): NodeRules {
  return withPreferences({
    ...defined({
      maxLatencyMs: combine(a.maxLatencyMs, b.maxLatencyMs, Math.min),
      maxPricePerGb: combine(a.maxPricePerGb, b.maxPricePerGb, Math.min),
      minReputationScore: combine(a.minReputationScore, b.minReputationScore, Math.max),
      maxQueueDepth: combine(a.maxQueueDepth, b.maxQueueDepth, Math.min),
      maxPacketLoss: combine(a.maxPacketLoss, b.maxPacketLoss, Math.min),
      maxJitterMs: combine(a.maxJitterMs, b.maxJitterMs, Math.min),
    }),
    requiredCapabilities: [...new Set([...a.requiredCapabilities, ...b.requiredCapabilities])],
    preferLowLatency: a.preferLowLatency,
    preferLowPrice: a.preferLowPrice,
    preferHighReputation: a.preferHighReputation,
    unknownValues: a.unknownValues === "admit" && b.unknownValues === "admit" ? "admit" : "refuse",
    nodes: [...a.nodes, ...b.nodes],
    notNodes: [...a.notNodes, ...b.notNodes],
    nodeTags: [...a.nodeTags, ...b.nodeTags],
    notNodeTags: [...a.notNodeTags, ...b.notNodeTags],
    beside: [...a.beside, ...b.beside],
    notBeside: [...a.notBeside, ...b.notBeside],
    preferBeside: a.preferBeside,
    preferNotBeside: a.preferNotBeside,
    spread: [...a.spread, ...b.spread],
  }, b);
}

/** Adds the preferences of another policy. The other policy may be permissive, because preferences never exclude a node. */
function withPreferences(rules: NodeRules, other: NodeRules): NodeRules {
  return {
    ...rules,
    preferLowLatency: rules.preferLowLatency || other.preferLowLatency,
    preferLowPrice: rules.preferLowPrice || other.preferLowPrice,
    preferHighReputation: rules.preferHighReputation || other.preferHighReputation,
    preferBeside: [...rules.preferBeside, ...other.preferBeside],
    preferNotBeside: [...rules.preferNotBeside, ...other.preferNotBeside],
  };
}

function tightenPermissions(a: Permissions, b: Permissions): Permissions {
  return {
    ...defined({
      maxCores: combine(a.maxCores, b.maxCores, Math.min),
      maxMemoryMib: combine(a.maxMemoryMib, b.maxMemoryMib, Math.min),
      maxEnv: combine(a.maxEnv, b.maxEnv, Math.min),
      maxPorts: combine(a.maxPorts, b.maxPorts, Math.min),
    }),
    allowedImages: [...a.allowedImages, ...b.allowedImages],
    deniedImages: [...a.deniedImages, ...b.deniedImages],
    allowedRegistries: [...a.allowedRegistries, ...b.allowedRegistries],
    requireImageDigest: a.requireImageDigest || b.requireImageDigest,
    requiredImageDigests: [...a.requiredImageDigests, ...b.requiredImageDigests],
    requiredSignatures: [...a.requiredSignatures, ...b.requiredSignatures],
    allowedHostPorts: [...a.allowedHostPorts, ...b.allowedHostPorts],
    allowedContainerPorts: [...a.allowedContainerPorts, ...b.allowedContainerPorts],
    allowedRuntimes: [...a.allowedRuntimes, ...b.allowedRuntimes],
    requireVmExcept: [...a.requireVmExcept, ...b.requireVmExcept],
    denyHostUserns: a.denyHostUserns || b.denyHostUserns,
    denySecurityOpt: a.denySecurityOpt || b.denySecurityOpt,
    allowedCapabilities: [...a.allowedCapabilities, ...b.allowedCapabilities],
    allowedDevices: [...a.allowedDevices, ...b.allowedDevices],
    allowedEnvKeys: [...a.allowedEnvKeys, ...b.allowedEnvKeys],
    requiredLabels: [...new Set([...a.requiredLabels, ...b.requiredLabels])],
    quotas: [...a.quotas, ...b.quotas],
  };
}

/**
 * Returns the rules with domains that both sides permit. A query for a name leaves the node, so a side with domains
 * must cover the name, and a side without domains must allow queries.
 */
function intersectDomains(a: NetworkRules, b: NetworkRules): readonly EgressRule[] | undefined {
  if (a.egressDomains === undefined && b.egressDomains === undefined) return undefined;
  const [ours, theirs] = [a, b].map((side) =>
    side.egressDomains ?? (allowsQueries(side, ALL_IPV4) ? side.egress : [])
  );
  return combine(ours, theirs, intersectEgress);
}

function intersectEgress(a: readonly EgressRule[], b: readonly EgressRule[]): EgressRule[] {
  const rules = new Map<string, EgressRule>();
  for (const x of a) {
    for (const y of b) {
      const both = intersectRule(x, y);
      if (both !== undefined) rules.set(JSON.stringify(both), both);
    }
  }
  if (rules.size > MAX_NETWORK_RULES) {
    const reason = `together they have ${rules.size} egress rules, at most ${MAX_NETWORK_RULES}`;
    throw cannot("combine network policies", "exhausted", reason);
  }
  return [...rules.values()];
}

function intersectRule(a: EgressRule, b: EgressRule): EgressRule | undefined {
  const cidr = intersectCidr(a.cidr, b.cidr);
  if (cidr === undefined) return undefined;
  if (a.protocol !== b.protocol && a.protocol !== "any" && b.protocol !== "any") return undefined;
  const protocol = a.protocol === "any" ? b.protocol : a.protocol;
  const ports = combine(a.ports, b.ports, intersectPorts);
  if (ports?.length === 0) return undefined;
  const domain = combine(a.domain, b.domain, intersectDomain);
  if (domain === "") return undefined;
  return { cidr, protocol, ...defined({ ports, domain }) };
}

/** Returns the narrower of two domains, or "" if they have no name in common. */
function intersectDomain(a: string, b: string): string {
  if (coversDomain(a, b)) return b;
  return coversDomain(b, a) ? a : "";
}

/** Combines the values of two policies. If only one policy has a value, that value applies. */
function combine<T>(a: T | undefined, b: T | undefined, both: (a: T, b: T) => T): T | undefined {
  return a === undefined || b === undefined ? a ?? b : both(a, b);
}
