import type { Candidate, PlacedWorkload, PlacementRequest } from "./candidates.ts";
import { anyOf, glob, imagePattern } from "./pattern.ts";
import { type Finding, requiresVm } from "./permission.ts";
import type { NodeRules, Policy, Selector, TagRule } from "./policy.ts";
import { parseImageName } from "../../../runtime/image/reference.ts";

/**
 * Checks whether a node complies with a rule of a placement policy. Returns the violation, or undefined if
 * there is none.
 */
export type NodeCheck = (node: Candidate) => Finding | undefined;

/** Definition of a rule that limits a numeric property of nodes. */
export interface Limit {
  rule: string;
  /** Name of the limited node property in error messages, such as "latency". */
  what: string;
  unit: string;
  /** Type of the limit: -1 for an upper bound, 1 for a lower bound. */
  sign: -1 | 1;
  limitOf: (rules: NodeRules) => number | undefined;
  valueOf: (node: Candidate) => number | undefined;
}

/** All rules with numeric limits, in the order of the policy schema. */
export const LIMITS: readonly Limit[] = [
  {
    rule: "rules.max_latency_ms",
    what: "latency",
    unit: " ms",
    sign: -1,
    limitOf: (rules) => rules.maxLatencyMs,
    valueOf: (node) => node.latencyMs,
  },
  {
    rule: "rules.max_price_per_gb",
    what: "price per GB",
    unit: "",
    sign: -1,
    limitOf: (rules) => rules.maxPricePerGb,
    valueOf: (node) => node.pricePerGb,
  },
  {
    rule: "rules.min_reputation_score",
    what: "reputation",
    unit: "",
    sign: 1,
    limitOf: (rules) => rules.minReputationScore,
    valueOf: (node) => node.reputation,
  },
  {
    rule: "rules.max_queue_depth",
    what: "queue depth",
    unit: "",
    sign: -1,
    limitOf: (rules) => rules.maxQueueDepth,
    valueOf: (node) => node.queueDepth,
  },
  {
    rule: "rules.max_packet_loss",
    what: "packet loss",
    unit: " %",
    sign: -1,
    limitOf: (rules) => rules.maxPacketLoss,
    valueOf: (node) => node.packetLossPercent,
  },
  {
    rule: "rules.max_jitter_ms",
    what: "jitter",
    unit: " ms",
    sign: -1,
    limitOf: (rules) => rules.maxJitterMs,
    valueOf: (node) => node.jitterMs,
  },
];

/**
 * Returns the node checks of a policy for one request, except for spread (see {@linkcode spreadChecks}). The workloads on all nodes
 * are counted once in advance, not in each check.
 */
export function nodeChecks(
  policy: Policy,
  request: PlacementRequest,
  nodes: readonly Candidate[],
): NodeCheck[] {
  const { rules } = policy;
  const refusesUnknown = rules.unknownValues === "refuse";
  const checks: NodeCheck[] = [];
  for (const limit of LIMITS) {
    const bound = limit.limitOf(rules);
    if (bound !== undefined) checks.push(limitCheck(limit, bound, refusesUnknown));
  }
  if (rules.requiredCapabilities.length > 0) checks.push(capabilityCheck(rules, refusesUnknown));
  if (requiresVm(policy.permissions, request.image)) checks.push(kvmCheck);
  for (const patterns of rules.nodes) {
    const matches = anyOf(patterns.map(glob));
    checks.push((node) =>
      matches(node.name) || matches(node.id) ? undefined : {
        rule: "rules.nodes",
        reason: `it is not among the allowed nodes (${patterns.join(", ") || "none"})`,
      }
    );
  }
  for (const pattern of rules.notNodes) {
    const matches = glob(pattern);
    checks.push((node) =>
      matches(node.name) || matches(node.id)
        ? { rule: "rules.not_nodes", reason: `it is excluded by ${pattern}` }
        : undefined
    );
  }
  for (const tagRule of rules.nodeTags) checks.push(tagCheck(tagRule));
  for (const tagRule of rules.notNodeTags) checks.push(notTagCheck(tagRule));
  rules.beside.forEach((selector, index) => {
    checks.push(besideCheck({ rule: `rules.beside[${index}]`, selector, wanted: true }, request, nodes));
  });
  rules.notBeside.forEach((selector, index) => {
    checks.push(besideCheck({ rule: `rules.not_beside[${index}]`, selector, wanted: false }, request, nodes));
  });
  return checks;
}

/**
 * Returns the node checks for the spread rules that limit how unevenly workloads are distributed over the
 * values of a tag (`SpreadRule.maxSkew`). A node is compared with the tag value that has the fewest
 * workloads. Tag values without a node that passes all other rules are ignored.
 */
export function spreadChecks(
  policy: Policy,
  request: PlacementRequest,
  nodes: { all: readonly Candidate[]; passing: readonly Candidate[] },
): NodeCheck[] {
  return policy.rules.spread.flatMap((spread, index) => {
    const { maxSkew } = spread;
    if (maxSkew === undefined) return [];
    const rule = `rules.spread[${index}]`;
    const { domainOf, count } = tally(spreadSelector(spread, request), request, nodes.all);
    const domains = new Set(nodes.passing.map(domainOf).filter((domain) => domain !== undefined));
    const fewest = Math.min(...[...domains].map(count));
    return (node: Candidate) => {
      const domain = domainOf(node);
      if (domain === undefined) {
        return policy.rules.unknownValues === "refuse"
          ? { rule, reason: `it has no tag ${spread.tag}` }
          : undefined;
      }
      const ahead = count(domain) + 1 - fewest;
      if (ahead <= maxSkew) return undefined;
      return {
        rule,
        reason:
          `${spread.tag}=${domain} would have ${ahead} more workloads than the tag value with the fewest, ` +
          `at most ${maxSkew} are allowed`,
      };
    };
  });
}

/**
 * Returns the selector for the workloads that a spread rule counts. By default it selects workloads with the same image as the
 * request.
 */
export function spreadSelector(
  spread: { tag: string; among?: Selector },
  request: PlacementRequest,
): Selector {
  return { ...(spread.among ?? { image: request.image }), tag: spread.tag };
}

function limitCheck(limit: Limit, bound: number, refusesUnknown: boolean): NodeCheck {
  const { rule, what, unit, sign, valueOf } = limit;
  const allowed = `${sign < 0 ? "at most" : "at least"} ${bound}${unit} is allowed`;
  return (node) => {
    const value = valueOf(node);
    // Treat a node's value as unknown if it is missing or NaN.
    if (value === undefined || Number.isNaN(value)) {
      return refusesUnknown ? { rule, reason: `${what} is not known, ${allowed}` } : undefined;
    }
    return (value - bound) * sign >= 0
      ? undefined
      : { rule, reason: `${what} is ${rounded(value)}${unit}, ${allowed}` };
  };
}

function capabilityCheck(rules: NodeRules, refusesUnknown: boolean): NodeCheck {
  const rule = "rules.required_capabilities";
  return ({ capabilities }) => {
    if (capabilities === undefined) {
      return refusesUnknown ? { rule, reason: "its capabilities are not known" } : undefined;
    }
    const missing = rules.requiredCapabilities.filter((each) => !capabilities.includes(each));
    return missing.length === 0 ? undefined : { rule, reason: `it lacks ${missing.join(", ")}` };
  };
}

function tagCheck({ tag, values }: TagRule): NodeCheck {
  const matches = anyOf(values.map(glob));
  const rule = `rules.node_tags.${tag}`;
  return ({ tags }) => {
    if (!Object.hasOwn(tags, tag)) return { rule, reason: `it has no tag ${tag}` };
    return matches(tags[tag])
      ? undefined
      : { rule, reason: `${tag} is "${tags[tag]}", not one of ${values.join(", ")}` };
  };
}

function notTagCheck({ tag, values }: TagRule): NodeCheck {
  const matches = anyOf(values.map(glob));
  return ({ tags }) =>
    Object.hasOwn(tags, tag) && matches(tags[tag])
      ? { rule: `rules.not_node_tags.${tag}`, reason: `${tag} is "${tags[tag]}"` }
      : undefined;
}

function besideCheck(
  options: { rule: string; selector: Selector; wanted: boolean },
  request: PlacementRequest,
  nodes: readonly Candidate[],
): NodeCheck {
  const { rule, selector, wanted } = options;
  const { domainOf, count } = tally(selector, request, nodes);
  const text = selectorText(selector);
  return (node) => {
    const domain = domainOf(node);
    // Count the matching workloads on all nodes that have the same tag value as this node, such as the same
    // zone. If the node lacks the tag, the count is zero.
    const found = domain === undefined ? 0 : count(domain);
    if (wanted ? found > 0 : found === 0) return undefined;
    return {
      rule,
      reason: wanted
        ? `no workload there matches ${text}`
        : `${found} of the workloads there ${found === 1 ? "matches" : "match"} ${text}`,
    };
  };
}

/** Rounds to four decimals. */
function rounded(value: number): number {
  return Math.round(value * 10_000) / 10_000;
}

/**
 * Number of selected workloads per topology domain. A domain is a single node, or all nodes with the same
 * value of a tag.
 */
export interface Tally {
  /** Returns the topology domain of a node, or undefined if the node lacks the selector's tag. */
  domainOf(node: Candidate): string | undefined;
  /**
   * Returns the number of workloads that match the selector in a topology domain: on one node, or on all
   * nodes that have the same value of a tag.
   */
  count(domain: string): number;
}

/** Counts the workloads that a selector matches, per topology domain. */
export function tally(selector: Selector, request: PlacementRequest, nodes: readonly Candidate[]): Tally {
  const isMeant = compileSelector(selector, request);
  const { tag } = selector;
  const domainOf = tag === undefined
    ? (node: Candidate) => node.id
    : (node: Candidate) => Object.hasOwn(node.tags, tag) ? node.tags[tag] : undefined;
  const counts = new Map<string, number>();
  for (const node of nodes) {
    const domain = domainOf(node);
    if (domain === undefined) continue;
    let count = 0;
    for (const workload of node.workloads) {
      if (workload.id !== request.id && isMeant(workload)) count++;
    }
    if (count > 0) counts.set(domain, (counts.get(domain) ?? 0) + count);
  }
  return { domainOf, count: (domain) => counts.get(domain) ?? 0 };
}

/**
 * Compiles a policy's workload selector (by name, image or labels) to a function that tests whether a
 * workload matches.
 */
function compileSelector(
  selector: Selector,
  request: PlacementRequest,
): (workload: PlacedWorkload) => boolean {
  const tests: ((workload: PlacedWorkload) => boolean)[] = [];
  const { workload: named, image, labels, sameLabels } = selector;
  if (named !== undefined) {
    const matches = glob(named);
    tests.push(({ id, name }) => matches(id) || (name !== undefined && matches(name)));
  }
  if (image !== undefined) {
    const matches = imagePattern(image);
    const known = new Map<string, boolean>();
    const isMatch = (image: string) => {
      const parsed = parseImageName(image);
      return parsed !== undefined && matches(parsed);
    };
    tests.push((workload) => known.getOrInsertComputed(workload.image, isMatch));
  }
  for (const [key, pattern] of Object.entries(labels ?? {})) {
    const matches = glob(pattern);
    tests.push((workload) => Object.hasOwn(workload.labels, key) && matches(workload.labels[key]));
  }
  for (const key of sameLabels ?? []) {
    const wanted = Object.hasOwn(request.labels, key) ? request.labels[key] : undefined;
    tests.push((workload) =>
      wanted !== undefined && Object.hasOwn(workload.labels, key) && workload.labels[key] === wanted
    );
  }
  if (tests.length === 1) return tests[0];
  return (workload) => tests.every((test) => test(workload));
}

/** Formats a placement policy's workload selector for messages. */
export function selectorText(selector: Selector): string {
  const { workload, image, labels, sameLabels, tag } = selector;
  const parts = [
    ...workload === undefined ? [] : [workload],
    ...image === undefined ? [] : [`image ${image}`],
    ...Object.entries(labels ?? {}).map(([key, value]) => `${key}=${value}`),
    ...(sameLabels ?? []).map((key) => `the same ${key}`),
  ];
  return `${parts.join(", ") || "any"}${tag === undefined ? "" : ` by ${tag}`}`;
}

function kvmCheck({ capabilities }: Candidate): Finding | undefined {
  if (capabilities?.includes("kvm")) return undefined;
  return {
    rule: "permissions.require_vm_except",
    reason: "it has no KVM, and emulation is not a security boundary",
  };
}
