import { createPublicKey } from "node:crypto";
import canonicalize from "canonicalize";
import { isDomain } from "../../../runtime/lib/domains.ts";
import {
  ALL_IPV4,
  type EgressRule,
  mergePorts,
  type NetworkRules,
  type PortRange,
} from "../../../runtime/contract/network_rules.ts";
import { sha256Hex } from "../../../runtime/lib/digests.ts";
import { canonicalCidr } from "./networks.ts";
import {
  DEFAULT_SCORING,
  defined,
  type NodeRules,
  type Permissions,
  type Policy,
  type Scoring,
  type Selector,
  type TagRule,
} from "./policy.ts";
import { escapePointer } from "./source_text.ts";

/** Reports an error in a policy file. `pointer` is the JSON pointer (RFC 6901) of the invalid value. */
export type Report = (pointer: string, message: string) => void;

/** Converts a policy file that has passed schema validation. Calls `report` for errors that the schema cannot express. */
export function convertPolicy(file: PolicyFile, report: Report): Policy {
  const network = file.network === undefined ? undefined : convertNetwork(file.network, report);
  return {
    id: policyId(file),
    name: file.name,
    description: file.description ?? "",
    mode: file.mode,
    onFailure: file.on_failure ?? "refuse",
    rules: convertRules(file.rules ?? {}),
    permissions: convertPermissions(file.permissions ?? {}, report),
    ...(network !== undefined && { network }),
    ...(file.scoring !== undefined && { scoring: convertScoring(file.scoring) }),
  };
}

/** Returns the id of a policy: the SHA-256 digest of the policy's canonical JSON (RFC 8785). */
export function policyId(file: PolicyFile): string {
  return `sha256:${sha256Hex(canonicalize(file) as string)}`;
}

/** Returns warnings about valid but probably unintended rules. */
export function policyNotes(file: PolicyFile): string[] {
  const notes = ZERO_IS_NONE.filter((key) => file.rules?.[key] === 0)
    .map((key) => `rules.${key} is 0, which means no limit`);
  if (file.mode === "permissive" && file.network !== undefined) {
    notes.push("network is not enforced: the policy is permissive");
  }
  const { egress } = file.network ?? {};
  if (egress !== undefined && egress.length > 0 && !egress.some((rule) => rule.domain || allowsDns(rule))) {
    notes.push("network.egress has no entry for DNS (port 53): names will not resolve");
  }
  return notes;
}

const ZERO_IS_NONE = [
  "max_latency_ms",
  "max_price_per_gb",
  "max_queue_depth",
  "max_packet_loss",
  "max_jitter_ms",
] as const;

/** Reports whether an egress rule may allow queries to the node's name server, which has only IPv4. */
function allowsDns({ cidr, protocol, ports }: EgressFile): boolean {
  if (protocol === "icmp" || protocol === "tcp" || cidr?.includes(":")) return false;
  return ports === undefined || ports.some((port) => {
    const [from, to = from] = String(port).split("-").map(Number);
    return from <= 53 && to >= 53;
  });
}

function convertRules(rules: RulesFile): NodeRules {
  return {
    ...defined({
      maxLatencyMs: rules.max_latency_ms || undefined,
      maxPricePerGb: rules.max_price_per_gb || undefined,
      minReputationScore: rules.min_reputation_score || undefined,
      maxQueueDepth: rules.max_queue_depth || undefined,
      maxPacketLoss: rules.max_packet_loss || undefined,
      maxJitterMs: rules.max_jitter_ms || undefined,
    }),
    requiredCapabilities: rules.required_capabilities ?? [],
    preferLowLatency: rules.prefer_low_latency ?? false,
    preferLowPrice: rules.prefer_low_price ?? false,
    preferHighReputation: rules.prefer_high_reputation ?? false,
    unknownValues: rules.unknown_values ?? "refuse",
    nodes: listOf(rules.nodes),
    notNodes: rules.not_nodes ?? [],
    nodeTags: tagRules(rules.node_tags),
    notNodeTags: tagRules(rules.not_node_tags),
    beside: (rules.beside ?? []).map(convertSelector),
    notBeside: (rules.not_beside ?? []).map(convertSelector),
    preferBeside: (rules.prefer_beside ?? []).map(convertSelector),
    preferNotBeside: (rules.prefer_not_beside ?? []).map(convertSelector),
    spread: (rules.spread ?? []).map(({ tag, among, max_skew: maxSkew }) => ({
      tag,
      ...(among !== undefined && { among: convertSelector(among) }),
      ...(maxSkew !== undefined && { maxSkew }),
    })),
  };
}

function convertSelector({ workload, image, labels, same_labels, tag }: SelectorFile): Selector {
  return defined({ workload, image, labels, sameLabels: same_labels, tag });
}

function convertPermissions(file: PermissionsFile, report: Report): Permissions {
  const ports = (key: "allowed_host_ports" | "allowed_container_ports") => {
    const given = file[key];
    return given === undefined ? [] : [convertPorts(given, `/permissions/${key}`, report)];
  };
  for (const key of ["required_image_digests", "required_signatures"] as const) {
    for (const repository of Object.keys(file[key] ?? {})) {
      if (repository.lastIndexOf(":") <= repository.lastIndexOf("/")) continue;
      report(`/permissions/${key}/${escapePointer(repository)}`, "must name a repository without a tag");
    }
  }
  for (const [repository, keys] of Object.entries(file.required_signatures ?? {})) {
    for (const [name, pem] of Object.entries(keys)) {
      if (isPublicKey(pem)) continue;
      const pointer = `/permissions/required_signatures/${escapePointer(repository)}/${escapePointer(name)}`;
      report(pointer, "must be an ECDSA or RSA public key in PEM, such as cosign.pub");
    }
  }
  file.quotas?.forEach((quota, index) => {
    if (
      quota.max_workloads === undefined && quota.max_cores === undefined && quota.max_memory_mib === undefined
    ) {
      report(`/permissions/quotas/${index}`, "must set at least one maximum");
    }
  });
  return {
    ...defined({
      maxCores: file.max_cores,
      maxMemoryMib: file.max_memory_mib,
      maxEnv: file.max_env,
      maxPorts: file.max_ports,
    }),
    allowedImages: listOf(file.allowed_images),
    deniedImages: file.denied_images ?? [],
    allowedRegistries: listOf(file.allowed_registries),
    requireImageDigest: file.require_image_digest ?? false,
    requiredImageDigests: Object.entries(file.required_image_digests ?? {}).map(([image, digests]) => ({
      image,
      digests: [digests].flat(),
    })),
    requiredSignatures: Object.entries(file.required_signatures ?? {}).map(([image, keys]) => ({
      image,
      keys,
    })),
    allowedHostPorts: ports("allowed_host_ports"),
    allowedContainerPorts: ports("allowed_container_ports"),
    allowedRuntimes: listOf(file.allowed_runtimes),
    requireVmExcept: listOf(file.require_vm_except),
    denyHostUserns: file.deny_host_userns ?? false,
    denySecurityOpt: file.deny_security_opt ?? false,
    allowedCapabilities: listOf(file.allowed_capabilities),
    allowedDevices: listOf(file.allowed_devices),
    allowedEnvKeys: listOf(file.allowed_env_keys),
    requiredLabels: file.required_labels ?? [],
    quotas: (file.quotas ?? []).map((quota) => ({
      label: quota.label,
      ...defined({
        value: quota.value,
        maxWorkloads: quota.max_workloads,
        maxCores: quota.max_cores,
        maxMemoryMib: quota.max_memory_mib,
      }),
    })),
  };
}

/**
 * Reports whether a text is an ECDSA or RSA public key in PEM format. Private keys are rejected, because a policy would reveal
 * them. Ed25519 keys are rejected, because cosign 3.0 signs images with Ed25519ph but cannot verify such signatures.
 */
function isPublicKey(pem: string): boolean {
  if (!pem.trimStart().startsWith("-----BEGIN PUBLIC KEY-----")) return false;
  try {
    return ["ec", "rsa"].includes(createPublicKey(pem.trim()).asymmetricKeyType!);
  } catch {
    return false;
  }
}

function convertNetwork(file: NetworkFile, report: Report): NetworkRules {
  const egress = file.egress?.flatMap((rule, index) =>
    convertEgress(rule, `/network/egress/${index}`, report)
  );
  const { ingress_ports: ports } = file;
  const egressIpv6 = egress?.filter(({ cidr }) => cidr.includes(":"));
  const egressDomains = egress?.filter(({ domain }) => domain !== undefined);
  for (const [index, rule] of file.egress?.entries() ?? []) {
    const isAnywhere = rule.domain === undefined && (rule.cidr ?? ALL_IPV4) === ALL_IPV4;
    if (!egressDomains?.length || !isAnywhere || !allowsDns(rule)) continue;
    report(
      `/network/egress/${index}`,
      "opens every name server, which defeats the domains; they need no entry for DNS",
    );
  }
  return defined({
    egress: egress?.filter(({ cidr, domain }) => !cidr.includes(":") && domain === undefined),
    egressDomains: egressDomains?.length ? egressDomains : undefined,
    egressIpv6: egressIpv6?.length ? egressIpv6 : undefined,
    ingressPorts: ports === undefined ? undefined : convertPorts(ports, "/network/ingress_ports", report),
  });
}

function convertEgress(rule: EgressFile, pointer: string, report: Report): EgressRule[] {
  const targets = convertTargets(rule, pointer, report);
  if (rule.ports === undefined) return targets.map((to) => ({ ...to, protocol: rule.protocol ?? "any" }));
  if (rule.protocol === "icmp") report(`${pointer}/ports`, "icmp has no ports");
  const ports = convertPorts(rule.ports, `${pointer}/ports`, report);
  const protocols = rule.protocol === undefined || rule.protocol === "any"
    ? ["tcp", "udp"] as const
    : [rule.protocol];
  return targets.flatMap((to) => protocols.map((protocol) => ({ ...to, protocol, ports })));
}

function convertTargets(
  rule: EgressFile,
  pointer: string,
  report: Report,
): Pick<EgressRule, "cidr" | "domain">[] {
  const domain = rule.domain?.toLowerCase();
  if (domain === undefined) {
    const cidrs = rule.cidr === undefined
      ? [ALL_IPV4, "::/0"]
      : convertCidr(rule.cidr, `${pointer}/cidr`, report);
    return cidrs.map((cidr) => ({ cidr }));
  }
  if (rule.cidr !== undefined) report(pointer, "has both cidr and domain; write two entries");
  if (!isDomain(domain)) report(`${pointer}/domain`, "must be a domain such as example.com or *.example.com");
  return [{ cidr: ALL_IPV4, domain }];
}

/**
 * Returns the canonical form of a network as a one-element list. If the network is invalid, reports the error
 * and returns an empty list.
 */
function convertCidr(text: string, pointer: string, report: Report): string[] {
  const parsed = canonicalCidr(text);
  if (typeof parsed === "string") return [parsed];
  report(pointer, parsed.reason);
  return [];
}

function convertPorts(ports: readonly PortFile[], pointer: string, report: Report): PortRange[] {
  return mergePorts(ports.flatMap((port, index) => {
    const [from, to = from] = String(port).split("-").map(Number);
    if (from < 1 || to > 65_535 || from > to) {
      report(`${pointer}/${index}`, "must be a port from 1 to 65535, or a range such as 8000-8100");
      return [];
    }
    return [{ from, to }];
  }));
}

function convertScoring(weights: Partial<Record<ScoringKey, number>>): Scoring {
  return {
    latencyWeight: weights.latency_weight ?? 0,
    priceWeight: weights.price_weight ?? 0,
    reputationWeight: weights.reputation_weight ?? 0,
    queueWeight: weights.queue_weight ?? 0,
    spreadWeight: weights.spread_weight ?? DEFAULT_SCORING.spreadWeight,
    affinityWeight: weights.affinity_weight ?? DEFAULT_SCORING.affinityWeight,
  };
}

function tagRules(tags: Record<string, string | string[]> = {}): TagRule[] {
  return Object.entries(tags).map(([tag, values]) => ({ tag, values: [values].flat() }));
}

function listOf(patterns: string[] | undefined): string[][] {
  return patterns === undefined ? [] : [patterns];
}

/** JSON of a policy file that has passed schema validation. */
export interface PolicyFile {
  name: string;
  description?: string;
  mode: "enforce" | "permissive";
  on_failure?: "refuse" | "permissive";
  rules?: RulesFile;
  permissions?: PermissionsFile;
  network?: NetworkFile;
  scoring?: Partial<Record<ScoringKey, number>>;
}

/** Keys in the section `scoring` of a policy file. */
export type ScoringKey =
  | "latency_weight"
  | "price_weight"
  | "reputation_weight"
  | "queue_weight"
  | "spread_weight"
  | "affinity_weight";

/** Section `rules` of a policy file. */
export interface RulesFile {
  required_capabilities?: string[];
  max_latency_ms?: number;
  max_price_per_gb?: number;
  min_reputation_score?: number;
  max_queue_depth?: number;
  max_packet_loss?: number;
  max_jitter_ms?: number;
  prefer_low_latency?: boolean;
  prefer_low_price?: boolean;
  prefer_high_reputation?: boolean;
  unknown_values?: "refuse" | "admit";
  nodes?: string[];
  not_nodes?: string[];
  node_tags?: Record<string, string | string[]>;
  not_node_tags?: Record<string, string | string[]>;
  beside?: SelectorFile[];
  not_beside?: SelectorFile[];
  prefer_beside?: SelectorFile[];
  prefer_not_beside?: SelectorFile[];
  spread?: { tag: string; among?: SelectorFile; max_skew?: number }[];
}

/** Workload selector in a policy file. */
export interface SelectorFile {
  workload?: string;
  image?: string;
  labels?: Record<string, string>;
  same_labels?: string[];
  tag?: string;
}

/** Section `permissions` of a policy file. */
export interface PermissionsFile {
  allowed_images?: string[];
  denied_images?: string[];
  allowed_registries?: string[];
  require_image_digest?: boolean;
  required_image_digests?: Record<string, string | string[]>;
  required_signatures?: Record<string, Record<string, string>>;
  max_cores?: number;
  max_memory_mib?: number;
  max_env?: number;
  max_ports?: number;
  allowed_host_ports?: PortFile[];
  allowed_container_ports?: PortFile[];
  allowed_runtimes?: string[];
  require_vm_except?: string[];
  deny_host_userns?: boolean;
  deny_security_opt?: boolean;
  allowed_capabilities?: string[];
  allowed_devices?: string[];
  allowed_env_keys?: string[];
  required_labels?: string[];
  quotas?: {
    label: string;
    value?: string;
    max_workloads?: number;
    max_cores?: number;
    max_memory_mib?: number;
  }[];
}

/** Section `network` of a policy file. */
export interface NetworkFile {
  egress?: EgressFile[];
  ingress_ports?: PortFile[];
}

type EgressFile = Partial<Pick<EgressRule, "cidr" | "domain" | "protocol">> & { ports?: PortFile[] };

/** A port, or a range such as `8000-8100`. */
export type PortFile = number | string;
