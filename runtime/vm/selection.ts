import { type Accelerator, VM_PROVIDERS, type VmProvider } from "../contract/runtimes.ts";
import { cannot, type RuntimeError } from "../lib/errors.ts";

/** Name of the runtime that gives a container a virtual machine of its own. */
export const VM_RUNTIME = "vm";

/** The options of the runtime {@linkcode VM_RUNTIME}. */
export interface VmSelection {
  provider: VmProvider;
  /** Absolute path of the guest's kernel on the node; the node's default if absent. */
  kernel?: string;
  /**
   * Whether the virtual machine must not be emulated, even on a node that allows emulation. Set by the option
   * `accelerator=kvm`.
   */
  needsKvm?: boolean;
}

/** A node's settings for virtual machines. */
export interface VmSettings {
  /** Whether QEMU may emulate the CPU if the node has no KVM. */
  allowsEmulation: boolean;
  /**
   * Absolute path of the default guest kernel. If absent, the kernel that `install --vm` has stored is used,
   * or else the host's own kernel.
   */
  kernel?: string;
  /**
   * Maximum time from the start of the VMM to the start of the container's process, in milliseconds. After
   * that, the start fails.
   */
  bootTimeoutMs: number;
}

export const DEFAULT_VM_SETTINGS: VmSettings = { allowsEmulation: false, bootTimeoutMs: 120_000 };

const MIB = 1 << 20;

/** Minimum memory limit of a container in a virtual machine, in bytes. */
export const MIN_VM_MEMORY_BYTES = 16 * MIB;
/** RAM for the guest's kernel and programs, in MiB. */
const GUEST_SYSTEM_MIB = 96;
/** Host memory for the VMM, virtiofsd and the connections to the guest, in MiB. */
const VMM_MIB = 128;

/** Parses the options of the runtime {@linkcode VM_RUNTIME}. Throws `invalid`. */
export function parseVmSelection(options: Readonly<Record<string, string>>): VmSelection {
  const { provider: name = VM_PROVIDERS[0], kernel, accelerator, ...others } = options;
  const [unknown] = Object.keys(others);
  if (unknown !== undefined) {
    throw vmError(
      "invalid",
      `unknown option "${unknown.slice(0, 64)}"; valid options: provider, kernel, accelerator`,
    );
  }
  const provider = VM_PROVIDERS.find((each) => each === name);
  if (provider === undefined) {
    throw vmError("invalid", `provider "${name.slice(0, 64)}" is not one of ${VM_PROVIDERS.join(", ")}`);
  }
  if (kernel !== undefined && !kernel.startsWith("/")) {
    throw vmError("invalid", `kernel "${kernel.slice(0, 128)}" is not an absolute path on the node`);
  }
  if (accelerator !== undefined && accelerator !== "kvm") {
    throw vmError(
      "invalid",
      `accelerator "${accelerator.slice(0, 64)}" is not kvm; omit it to let the node choose`,
    );
  }
  return {
    provider,
    ...kernel !== undefined && { kernel },
    ...accelerator !== undefined && { needsKvm: true },
  };
}

/**
 * Chooses between KVM and emulation for a guest. `kvmProblem` says why the node has no KVM, and is undefined
 * if KVM is available. Throws `precondition` if there is no KVM and the guest cannot be emulated.
 */
export function chooseAccelerator(
  { provider, needsKvm }: VmSelection,
  node: { kvmProblem: string | undefined; canEmulate: boolean; allowsEmulation: boolean },
): Accelerator {
  const { kvmProblem, canEmulate, allowsEmulation } = node;
  if (kvmProblem === undefined) return "kvm";
  if (needsKvm) {
    throw vmError(
      "precondition",
      `the workload needs KVM (accelerator=kvm, which privileged workloads of scoped tokens always need), but ${kvmProblem}; ` +
        "enable virtualization for this machine",
    );
  }
  if (canEmulate && allowsEmulation) return "emulation";
  const other = canEmulate ? "start the agent" : "use the provider qemu on an agent";
  throw vmError(
    "precondition",
    `${provider} needs KVM, but ${kvmProblem}; enable virtualization for this machine, ` +
      `or ${other} with --vm-emulation, which is slow and not a security boundary`,
  );
}

/**
 * Throws `invalid` if a provider cannot run a container. `directories` are the mount points of the
 * container's volumes and bind mounts.
 */
export function checkVmNeeds(
  provider: VmProvider,
  needs: { memoryBytes: number; directories: readonly string[]; hasDiskLimit: boolean },
): void {
  if (needs.memoryBytes < MIN_VM_MEMORY_BYTES) {
    const [given, least] = [needs.memoryBytes, MIN_VM_MEMORY_BYTES].map((bytes) => Math.floor(bytes / MIB));
    throw vmError("invalid", `${given} MiB of memory are too little; give it at least ${least} (--mem)`);
  }
  if (provider !== "firecracker") return;
  const remedy = "use the provider qemu or cloud-hypervisor";
  if (needs.directories.length > 0) {
    const volume = `the volume or directory at "${needs.directories[0]}"`;
    throw vmError("invalid", `Firecracker has no virtiofs, so it cannot mount ${volume}; ${remedy}`);
  }
  if (needs.hasDiskLimit) {
    throw vmError("invalid", `Firecracker's root is a disk image, which --disk cannot limit; ${remedy}`);
  }
}

/**
 * Returns the memory sizes of a virtual machine whose container has the memory limit `limitBytes`: the
 * guest's RAM, and the maximum host memory that the machine can use. The overhead grows with the limit,
 * because of both kernels' page tables and the guest's page descriptors.
 */
export function vmMemory(limitBytes: number): { guestMiB: number; totalBytes: number } {
  const limitMiB = Math.ceil(limitBytes / MIB);
  const guestMiB = 2 * Math.ceil((limitMiB + limitMiB / 16 + GUEST_SYSTEM_MIB) / 2);
  return { guestMiB, totalBytes: (guestMiB + Math.floor(limitMiB / 128) + VMM_MIB) * MIB };
}

/** Creates the error for a virtual machine with invalid options, or one that this node cannot run. */
export function vmError(code: "invalid" | "precondition", reason: string): RuntimeError {
  return cannot(`use runtime "${VM_RUNTIME}"`, code, reason);
}
