/** A containerd runtime by name, with its options; see `RuntimeSelection` in cluster.proto. */
export interface RuntimeSelection {
  /** "runc", "crun", "runsc", "vm", or any containerd runtime name. */
  name: string;
  options: Readonly<Record<string, string>>;
}

/** Names of the supported virtual machine monitors (VMMs). The first is the default. */
export const VM_PROVIDERS = ["qemu", "cloud-hypervisor", "firecracker"] as const;

export type VmProvider = typeof VM_PROVIDERS[number];

/** What executes a guest's instructions. Emulation is no security boundary. */
export type Accelerator = "kvm" | "emulation";

/** The virtual machine in which a container was last started. */
export interface VmInfo {
  provider: VmProvider;
  accelerator: Accelerator;
  /** Release of the guest's kernel, as in `uname -r`. */
  kernel: string;
}
