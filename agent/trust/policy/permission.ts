import { hasOwnKernel } from "../../../runtime/catalog/plans.ts";
import type { SecurityOptions } from "../../../runtime/engine.ts";
import { excerpt } from "../../../runtime/lib/text.ts";
import { parseImageName } from "../../../runtime/image/reference.ts";
import { addedCapabilities } from "../../../runtime/oci/capabilities.ts";
import { formatPorts, includesPort, type PortRange } from "../../../runtime/contract/network_rules.ts";
import { isVm } from "../../spec/vm.ts";
import type { PlacedWorkload, PlacementRequest } from "./candidates.ts";
import { anyOf, glob, imagePattern, repositoryPattern } from "./pattern.ts";
import type { Permissions, Policy, Quota } from "./policy.ts";

/** A violated rule, with the reason for the violation. */
export interface Finding {
  rule: string;
  reason: string;
}

const MEBIBYTE = 1_048_576;
/** Maximum length of values from the request in error messages, characters. */
const MAX_SHOWN = 100;

/**
 * Returns the policy rules that a spawn request violates regardless of the node. `running` returns the
 * workloads that count towards quotas.
 */
export function requestFindings(
  policy: Policy,
  request: PlacementRequest,
  running: () => readonly PlacedWorkload[],
): Finding[] {
  const { permissions, network } = policy;
  const findings: Finding[] = [];
  const add = (rule: string, reason: string) => findings.push({ rule: `permissions.${rule}`, reason });
  imageFindings(permissions, request.image, add);
  const atMost = (rule: string, what: string, asked: number, most: number | undefined) => {
    if (most !== undefined && asked > most) {
      add(rule, `${amount(asked)} ${what} are requested, and at most ${most} are allowed`);
    }
  };
  const { cores, memoryMib } = demandOf(request);
  atMost("max_cores", "vCPUs", cores, permissions.maxCores);
  atMost("max_memory_mib", "MiB of memory", memoryMib, permissions.maxMemoryMib);
  const envKeys = [
    ...request.env.map((entry) => entry.split("=", 1)[0]),
    ...Object.keys(request.secrets?.secretEnv ?? {}),
  ];
  atMost("max_env", "environment variables", envKeys.length, permissions.maxEnv);
  const ports = [...request.ports, ...request.published ?? []].map((port) => ({ count: 1, ...port }));
  atMost("max_ports", "ports", ports.reduce((sum, { count }) => sum + count, 0), permissions.maxPorts);
  const hostPorts = ports.map(({ hostPort: from, count }) => ({ from, to: from + count - 1 }));
  const containerPorts = ports.map(({ containerPort: from, count }) => ({ from, to: from + count - 1 }));
  for (const ranges of permissions.allowedHostPorts) {
    portFindings(
      ranges,
      { ports: hostPorts, what: "host port" },
      (reason) => add("allowed_host_ports", reason),
    );
  }
  for (const ranges of permissions.allowedContainerPorts) {
    const ports = { ports: containerPorts, what: "container port" };
    portFindings(ranges, ports, (reason) => add("allowed_container_ports", reason));
  }
  if (network?.ingressPorts !== undefined) {
    portFindings(network.ingressPorts, { ports: containerPorts, what: "container port" }, (reason) => {
      findings.push({ rule: "network.ingress_ports", reason });
    });
  }
  for (const runtimes of permissions.allowedRuntimes) {
    if (!runtimes.some((pattern) => glob(pattern)(request.runtime.name))) {
      add(
        "allowed_runtimes",
        `runtime "${shown(request.runtime.name)}" is not allowed (allowed: ` +
          `${runtimes.join(", ") || "none"})`,
      );
    }
  }
  if (!isVm(request) && requiresVm(permissions, request.image)) {
    add("require_vm_except", `image "${shown(request.image)}" must run in a virtual machine (--runtime vm)`);
  }
  if (permissions.denyHostUserns && request.hasHostUsers) {
    add("deny_host_userns", "root in the workload would be root on the host (--userns host)");
  }
  const { name: runtime } = request.runtime;
  if (permissions.denyHostUserns && runtime.includes(".") && !hasOwnKernel(runtime)) {
    add(
      "deny_host_userns",
      `runtime "${shown(runtime)}" is a containerd runtime name, and may run without a user namespace`,
    );
  }
  securityFindings(permissions, request.security, add);
  for (const patterns of permissions.allowedDevices) {
    if (request.security?.isPrivileged) add("allowed_devices", "a privileged workload has all devices");
    for (const { source } of request.devices ?? []) {
      if (anyOf(patterns.map(glob))(source)) continue;
      add(
        "allowed_devices",
        `device "${shown(source)}" is not allowed (allowed: ${patterns.join(", ") || "none"})`,
      );
    }
  }
  for (const keys of permissions.allowedEnvKeys) {
    const isAllowed = anyOf(keys.map(glob));
    for (const key of envKeys) {
      if (!isAllowed(key)) add("allowed_env_keys", `environment variable "${shown(key)}" is not allowed`);
    }
  }
  for (const label of permissions.requiredLabels) {
    if (!Object.hasOwn(request.labels, label)) add("required_labels", `label "${label}" is missing`);
  }
  if (permissions.quotas.length > 0) {
    const others = running().filter(({ id }) => id !== request.id);
    permissions.quotas.forEach((quota, index) =>
      quotaFindings(quota, request, others, (reason) => {
        add(`quotas[${index}]`, reason);
      })
    );
  }
  return findings;
}

/** Reports whether an image may run only in a virtual machine. */
export function requiresVm({ requireVmExcept }: Permissions, text: string): boolean {
  return requireVmExcept.some((trusted) => {
    const image = parseImageName(text);
    return image === undefined || !trusted.some((pattern) => imagePattern(pattern)(image));
  });
}

type Add = (rule: string, reason: string) => void;

function imageFindings(permissions: Permissions, text: string, add: Add): void {
  const { allowedImages, deniedImages, allowedRegistries, requireImageDigest, requiredImageDigests } =
    permissions;
  const isLimited = allowedImages.length + deniedImages.length + allowedRegistries.length +
      requiredImageDigests.length > 0;
  if (!isLimited && !requireImageDigest) return;
  const image = parseImageName(text);
  if (image === undefined) return add("allowed_images", `image "${shown(text)}" is not an image reference`);
  for (const patterns of allowedImages) {
    if (!patterns.some((pattern) => imagePattern(pattern)(image))) {
      add(
        "allowed_images",
        `image "${shown(image.name)}" is not allowed (allowed: ${patterns.join(", ") || "none"})`,
      );
    }
  }
  for (const pattern of deniedImages) {
    if (imagePattern(pattern, { anySpelling: true })(image)) {
      add("denied_images", `image "${shown(image.name)}" is denied by ${pattern}`);
    }
  }
  for (const registries of allowedRegistries) {
    if (!registries.some((pattern) => glob(pattern)(image.registry))) {
      add(
        "allowed_registries",
        `registry "${shown(image.registry)}" is not allowed (allowed: ${registries.join(", ") || "none"})`,
      );
    }
  }
  if (requireImageDigest && image.digest === undefined) {
    add("require_image_digest", `image "${shown(image.name)}" is not given by its digest (…@sha256:…)`);
  }
  for (const { image: pattern, digests } of requiredImageDigests) {
    if (!repositoryPattern(pattern, { anySpelling: true })(image)) continue;
    if (image.digest === undefined || !digests.includes(image.digest)) {
      add(
        "required_image_digests",
        `image "${shown(image.name)}" is not pinned to one of the digests required for ${pattern}`,
      );
    }
  }
}

/** Reports whether an enforced policy would refuse `--cap-add NET_RAW`. */
export function deniesRawSockets({ mode, permissions }: Policy): boolean {
  return mode === "enforce" &&
    permissions.allowedCapabilities.some((patterns) => !anyOf(patterns.map(glob))("NET_RAW"));
}

function securityFindings(
  { denySecurityOpt, allowedCapabilities }: Permissions,
  { capabilities, seccomp, appArmor, hasNewPrivileges, hasUnconfinedPaths }: SecurityOptions = {},
  add: Add,
): void {
  if (
    denySecurityOpt &&
    (seccomp !== undefined || appArmor !== undefined || hasNewPrivileges || hasUnconfinedPaths)
  ) {
    add("deny_security_opt", "its confinement would differ from the default (--security-opt)");
  }
  const added = addedCapabilities(capabilities).map((name) => name.slice("CAP_".length));
  for (const patterns of allowedCapabilities) {
    const refused = added.filter((name) => !anyOf(patterns.map(glob))(name));
    if (refused.length === 0) continue;
    add(
      "allowed_capabilities",
      `${refused.join(", ")} is not allowed (allowed: ${patterns.join(", ") || "none"})`,
    );
  }
}

function portFindings(
  ranges: readonly PortRange[],
  asked: { ports: readonly PortRange[]; what: string },
  add: (reason: string) => void,
): void {
  const refused = asked.ports.flatMap(({ from, to }) => {
    for (let port = from; port <= to; port++) if (!includesPort(ranges, port)) return [port];
    return [];
  });
  for (const port of new Set(refused)) {
    add(`${asked.what} ${port} is not allowed (allowed: ${formatPorts(ranges) || "none"})`);
  }
}

/** Returns the CPU cores and memory that a workload may use. A value is `Infinity` if the workload may also use idle capacity. */
function demandOf(request: PlacementRequest): { cores: number; memoryMib: number } {
  return {
    cores: request.usesIdleCpus ? Infinity : request.milliCpus / 1000,
    memoryMib: request.usesFreeMemory ? Infinity : request.memoryBytes / MEBIBYTE,
  };
}

function quotaFindings(
  quota: Quota,
  request: PlacementRequest,
  others: readonly PlacedWorkload[],
  add: (reason: string) => void,
): void {
  const value = Object.hasOwn(request.labels, quota.label) ? request.labels[quota.label] : undefined;
  if (value === undefined) return;
  if (quota.value !== undefined && !glob(quota.value)(value)) return;
  const same = others.filter(({ labels }) =>
    Object.hasOwn(labels, quota.label) && labels[quota.label] === value
  );
  const check = (what: string, asked: number, used: number, most: number | undefined) => {
    if (most === undefined || used + asked <= most) return;
    // The message omits the value, because it reaches events and findings, which the role `read` sees.
    add(`this value of "${quota.label}" has ${used} of ${most} ${what}, ${amount(asked)} more are requested`);
  };
  check("workloads", 1, same.length, quota.maxWorkloads);
  const { cores, memoryMib } = demandOf(request);
  check("vCPUs", cores, sum(same, (each) => each.milliCpus) / 1000, quota.maxCores);
  check(
    "MiB of memory",
    memoryMib,
    sum(same, (each) => each.memoryBytes) / MEBIBYTE,
    quota.maxMemoryMib,
  );
}

function amount(value: number): string {
  return value === Infinity ? "unlimited" : String(value);
}

function sum<T>(items: readonly T[], of: (item: T) => number): number {
  return items.reduce((total, item) => total + of(item), 0);
}

/** Truncates a value from the request and replaces control characters, for a single-line error message. */
function shown(text: string): string {
  return excerpt(text, MAX_SHOWN);
}
