import {
  ALL_IPV4,
  type EgressRule,
  formatPorts,
  type NetworkRules,
} from "../../../runtime/contract/network_rules.ts";
import { LIMITS, selectorText } from "./node_rules.ts";
import { layersOf } from "./evaluate.ts";
import type { NodeRules, Policy } from "./policy.ts";

/** Formats the node rules of a policy for users, one string per rule, such as `max_latency_ms 80`. */
export function ruleTexts(policy: Policy): string[] {
  return layersOf(policy).flatMap((layer) => {
    const note = layer.mode === "permissive" ? " (not enforced)" : "";
    return textsOf(layer.rules).map((text) => text + note);
  });
}

function textsOf(rules: NodeRules): string[] {
  const limits = LIMITS.flatMap(({ rule, limitOf }) => {
    const limit = limitOf(rules);
    return limit === undefined ? [] : [`${rule.slice("rules.".length)} ${limit}`];
  });
  const spread = rules.spread.flatMap(({ tag, maxSkew }) =>
    maxSkew === undefined ? [] : [`spread ${tag} ${maxSkew}`]
  );
  return [
    ...rules.requiredCapabilities.length > 0
      ? [`required_capabilities ${rules.requiredCapabilities.join(", ")}`]
      : [],
    ...limits,
    ...rules.nodes.map((patterns) => `nodes ${patterns.join(", ") || "none"}`),
    ...rules.notNodes.map((pattern) => `not_nodes ${pattern}`),
    ...rules.nodeTags.map(({ tag, values }) => `node_tags ${tag}=${values.join("|")}`),
    ...rules.notNodeTags.map(({ tag, values }) => `not_node_tags ${tag}=${values.join("|")}`),
    ...rules.beside.map((selector) => `beside ${selectorText(selector)}`),
    ...rules.notBeside.map((selector) => `not_beside ${selectorText(selector)}`),
    ...spread,
  ];
}

/** Formats an egress rule: `tcp 10.0.0.0/8 443, 8000-8100`. */
function egressText({ cidr, domain, protocol, ports }: EgressRule): string {
  const to = domain !== undefined && cidr !== ALL_IPV4 ? `${domain} in ${cidr}` : domain ?? cidr;
  return `${protocol} ${to}${ports === undefined ? "" : ` ${formatPorts(ports)}`}`;
}

/**
 * Formats the egress rules of both IP versions. Two rules that differ only in `0.0.0.0/0` and `::/0` are
 * merged into one rule to `anywhere`.
 */
function egressTexts({ egress = [], egressIpv6 = [], egressDomains = [] }: NetworkRules): string[] {
  const texts = [...egress, ...egressIpv6, ...egressDomains].map(egressText);
  return texts.flatMap((text) => {
    const [ipv4, ipv6, both] = [" 0.0.0.0/0", " ::/0", " anywhere"].map((to) =>
      text.replace(/ (0\.0\.0\.0|::)\/0/, to)
    );
    if (!texts.includes(ipv4) || !texts.includes(ipv6)) return [text];
    return text === ipv4 ? [both] : [];
  });
}

/** Formats network rules for messages. */
export function networkTexts(rules: NetworkRules | undefined): {
  limitsEgress: boolean;
  egress: string[];
  limitsIngress: boolean;
  ingressPorts: string[];
} {
  return {
    limitsEgress: rules?.egress !== undefined,
    egress: egressTexts(rules ?? {}),
    limitsIngress: rules?.ingressPorts !== undefined,
    ingressPorts: (rules?.ingressPorts ?? []).map((range) => formatPorts([range])),
  };
}
