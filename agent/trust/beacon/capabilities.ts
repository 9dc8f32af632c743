import { HOST_ARCHITECTURE } from "../../../runtime/image/platform.ts";
import { kvmProblem } from "../../../runtime/vm/host.ts";
import { exists } from "../../../runtime/lib/files.ts";

/** Properties of a machine from which the node's capabilities are derived. */
export interface MachineInfo {
  /** CPU architecture as in image platforms, such as "amd64". */
  arch: string;
  /** Version of containerd. Absent if containerd does not respond. */
  containerdVersion?: string;
  /** Names of the usable runtimes. */
  runtimes: readonly string[];
  hasKvm: boolean;
  cgroupVersion: 1 | 2;
  /** GPU vendors: "nvidia", "amd", "intel". */
  gpus: readonly string[];
}

/**
 * Maximum number of capabilities, such as `kvm`, that a node lists in its beacon (the signed measurements
 * that it publishes).
 */
export const MAX_CAPABILITIES = 32;
/** Maximum length of the name of a node's capability, such as `arch:amd64`, in characters. */
export const MAX_CAPABILITY_LENGTH = 64;

/** Returns the sorted capabilities of a machine, such as `arch:amd64` and `kvm`, for beacons and policies. */
export function capabilityList(machine: MachineInfo): string[] {
  const { arch, containerdVersion, runtimes, hasKvm, cgroupVersion, gpus } = machine;
  const capabilities = [
    `arch:${arch}`,
    `cgroup:v${cgroupVersion}`,
    ...containerdVersion === undefined ? [] : [`containerd:${containerdVersion}`],
    ...runtimes.map((name) => `runtime:${name}`),
    ...hasKvm ? ["kvm"] : [],
    ...gpus.length > 0 ? ["gpu"] : [],
    ...gpus.map((maker) => `gpu:${maker}`),
  ];
  return [...new Set(capabilities)].filter((each) => each.length <= MAX_CAPABILITY_LENGTH).sort()
    .slice(0, MAX_CAPABILITIES);
}

/** Engine methods that {@linkcode detectCapabilities} needs. */
export interface DetectingEngine {
  runtimes(): Promise<string[]>;
  health(): Promise<{ version: string }>;
}

/** Detects the capabilities of this machine. Never throws; capabilities that cannot be detected are omitted. */
export async function detectCapabilities(engine: DetectingEngine): Promise<string[]> {
  const [runtimes, version, hasKvm, isUnified, gpus] = await Promise.all([
    engine.runtimes().catch(() => []),
    engine.health().then((health) => health.version, () => undefined),
    kvmProblem().then((problem) => problem === undefined, () => false),
    exists("/sys/fs/cgroup/cgroup.controllers").catch(() => false),
    findGpus(),
  ]);
  return capabilityList({
    arch: HOST_ARCHITECTURE,
    ...(version !== undefined && { containerdVersion: version }),
    runtimes,
    hasKvm,
    cgroupVersion: isUnified ? 2 : 1,
    gpus,
  });
}

/** GPU vendors by PCI vendor id. */
const GPU_MAKERS: Readonly<Record<string, string>> = {
  "0x10de": "nvidia",
  "0x1002": "amd",
  "0x8086": "intel",
};

/** Detects GPUs by their device files: /dev/nvidia0, /dev/kfd, and the render nodes in /dev/dri. */
async function findGpus(): Promise<string[]> {
  const makers = new Set<string>();
  if (await exists("/dev/nvidia0").catch(() => false)) makers.add("nvidia");
  if (await exists("/dev/kfd").catch(() => false)) makers.add("amd");
  try {
    for await (const { name } of Deno.readDir("/dev/dri")) {
      if (!/^renderD[0-9]+$/.test(name)) continue;
      const vendor = await Deno.readTextFile(`/sys/class/drm/${name}/device/vendor`).catch(() => "");
      const maker = GPU_MAKERS[vendor.trim()];
      if (maker !== undefined) makers.add(maker);
    }
  } catch {
    // No such directory: no GPU driver is loaded.
  }
  return [...makers].sort();
}
