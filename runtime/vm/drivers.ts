import { ipv6Of } from "../network/ipv6/addresses.ts";
import { CONTROL_TAP, DATA_TAP } from "../network/taps.ts";
import type { Architecture } from "../oci/seccomp.ts";
import type { Accelerator, VmProvider } from "./selection.ts";

/** Paths in the VMM's container. The supervisor knows all but the first three. */
export const VMM_PATHS = {
  kernel: "/kernel",
  initramfs: "/initramfs",
  modules: "/modules",
  config: "/state/vmm.json",
  virtiofs: "/run/virtiofs",
  disk: "/disk/root.ext4",
  ram: "/ram/memory",
  monitor: "/run/qmp",
  key: "/key/identity",
  suspended: "/suspended/memory.age",
};

/** The character devices that a VMM opens, with their numbers, which the kernel fixes. */
export const TUN = { path: "/dev/net/tun", major: 10, minor: 200 };
export const KVM = { path: "/dev/kvm", major: 10, minor: 232 };

/** The hardware and network of a virtual machine. */
export interface Machine {
  architecture: Architecture;
  accelerator: Accelerator;
  cpus: number;
  memoryMiB: number;
  /** Limit of open files in the VMM's container. */
  maxOpenFiles: number;
  /** IPv4 address of the container; empty if it has only a loopback interface. */
  address: string;
  gateway: string;
  /** Whether the node has IPv6 already. Otherwise the guest waits for it. */
  hasIpv6?: boolean;
  /** Frequency of the node's time stamp counter, kHz. Only for emulation on x86. */
  tscKHz?: number;
  /** Whether its RAM is a file and it has a monitor, as suspend.sh needs them. Only for QEMU. */
  canSuspend?: boolean;
  /** Whether the guest gets the read-only disk `VMM_PATHS.modules`. */
  isPrivileged?: boolean;
  /** Index of the shared mount that gets a file system for Docker's data. Only if it is privileged. */
  dockerDataIndex?: number;
}

/** What differs between virtual machine monitors (VMMs). */
export interface VmDriver {
  /** Returns the name of the VMM's program. */
  program(architecture: Architecture): string;
  /** How the guest gets the container's root file system. */
  root: "virtiofs" | "disk";
  canEmulate: boolean;
  /** Returns the program's arguments, and the content of the file `VMM_PATHS.config` if they name it. */
  launch(machine: Machine): { args: string[]; config?: unknown };
}

const TAPS = [DATA_TAP, CONTROL_TAP];

/** All privileged guests have this file, so the locks of one VMM must not keep another from starting. */
const QEMU_MODULES = [
  ["-drive", `id=modules,file=${VMM_PATHS.modules},file.locking=off,format=raw,if=none,readonly=on`],
  ["-device", "virtio-blk-device,drive=modules"],
].flat();

const qemu: VmDriver = {
  program: (architecture) => `qemu-system-${architecture}`,
  root: "virtiofs",
  canEmulate: true,
  launch(machine) {
    const { architecture, accelerator, cpus, memoryMiB, isPrivileged } = machine;
    const isX86 = architecture === "x86_64";
    // Emulated, five levels of page tables and "fast" string instructions are slower than their alternatives.
    const emulated = isX86 ? "max,la57=off,erms=off,fsrm=off" : "max";
    const ram = machine.canSuspend ? `file,mem-path=${VMM_PATHS.ram}` : "memfd";
    // A guest that can load KVM's modules would reach the node's code for nested virtualization.
    const unnested = isX86 && isPrivileged ? ",vmx=off,svm=off" : "";
    const options = [
      ["-M", `${isX86 ? "microvm,rtc=on" : "virt,gic-version=max"},memory-backend=ram`],
      accelerator === "kvm"
        ? ["-accel", "kvm", "-cpu", `host${unnested}`]
        : ["-accel", "tcg,tb-size=32", "-cpu", `${emulated}${unnested}`],
      // With SeaBIOS, the default of Debian 13's QEMU 10, some guests hang at boot.
      isX86 ? ["-bios", "qboot.rom"] : [],
      ["-smp", `${cpus}`, "-m", `${memoryMiB}`],
      // virtiofsd reads and writes the guest's memory.
      ["-object", `memory-backend-${ram},id=ram,size=${memoryMiB}M,share=on`],
      machine.canSuspend
        ? ["-chardev", `pipe,id=qmp,path=${VMM_PATHS.monitor}`, "-mon", "qmp,mode=control"]
        : [],
      ["-nodefaults", "-no-user-config", "-display", "none", "-no-reboot", "-serial", "stdio"],
      ["-sandbox", "on,obsolete=deny,elevateprivileges=deny,spawn=deny,resourcecontrol=deny"],
      ["-kernel", VMM_PATHS.kernel, "-initrd", VMM_PATHS.initramfs],
      ["-append", kernelArguments(machine, ["reboot=t", "vm_bus=mmio", sharedRoot(machine)])],
      // virtiofsd refuses a legacy device.
      ["-global", "virtio-mmio.force-legacy=false"],
      ["-chardev", `socket,id=fs,path=${VMM_PATHS.virtiofs}`],
      ["-device", "vhost-user-fs-device,chardev=fs,tag=share"],
      ["-device", "virtio-balloon-device,free-page-reporting=on"],
      ...TAPS.flatMap(({ name, mac }) => [
        ["-netdev", `tap,id=${name},ifname=${name},script=no,downscript=no`],
        ["-device", `virtio-net-device,netdev=${name},mac=${mac}`],
      ]),
      isPrivileged ? QEMU_MODULES : [],
    ];
    return { args: options.flat() };
  },
};

const cloudHypervisor: VmDriver = {
  program: () => "cloud-hypervisor",
  root: "virtiofs",
  canEmulate: false,
  launch: (machine) => ({
    args: [
      ["--kernel", VMM_PATHS.kernel, "--initramfs", VMM_PATHS.initramfs],
      ["--cmdline", kernelArguments(machine, ["vm_bus=pci", sharedRoot(machine)])],
      ["--cpus", `boot=${machine.cpus}`, "--memory", `size=${machine.memoryMiB}M,shared=on`],
      ["--fs", `tag=share,socket=${VMM_PATHS.virtiofs}`],
      ["--balloon", "size=0,free_page_reporting=on"],
      ["--net", ...TAPS.map(({ name, mac }) => `tap=${name},mac=${mac}`)],
      machine.isPrivileged ? ["--disk", `path=${VMM_PATHS.modules},readonly=on`] : [],
      ["--serial", "tty", "--console", "off"],
    ].flat(),
  }),
};

const FIRECRACKER_MODULES = {
  drive_id: "modules",
  path_on_host: VMM_PATHS.modules,
  is_root_device: false,
  is_read_only: true,
};

const firecracker: VmDriver = {
  program: () => "firecracker",
  root: "disk",
  canEmulate: false,
  // Each entry of the configuration is the body of the API's call with that name.
  launch: (machine) => ({
    args: ["--no-api", "--config-file", VMM_PATHS.config, "--level", "Error"],
    config: {
      "boot-source": {
        kernel_image_path: VMM_PATHS.kernel,
        initrd_path: VMM_PATHS.initramfs,
        boot_args: kernelArguments(machine, ["reboot=k", "pci=off", "vm_bus=mmio", "vm_root=disk"]),
      },
      "machine-config": { vcpu_count: machine.cpus, mem_size_mib: machine.memoryMiB },
      "drives": [{
        drive_id: "root",
        path_on_host: VMM_PATHS.disk,
        is_root_device: false,
        is_read_only: false,
        // The default ignores the guest's fsync.
        cache_type: "Writeback",
      }, ...machine.isPrivileged ? [FIRECRACKER_MODULES] : []],
      "balloon": { amount_mib: 0, deflate_on_oom: false, free_page_reporting: true },
      "network-interfaces": TAPS.map(({ name, mac }) => ({
        iface_id: name,
        host_dev_name: name,
        guest_mac: mac,
      })),
    },
  }),
};

export const DRIVERS: Readonly<Record<VmProvider, VmDriver>> = {
  qemu,
  "cloud-hypervisor": cloudHypervisor,
  firecracker,
};

/** Steps of the kernel's start for tracing, debugging and self-tests. They are slow, and take 9 MiB. Without them, ftrace does not work. */
const SKIPPED_INITCALLS = [
  "tracer_init_tracefs",
  "trace_eval_init",
  "init_blk_tracer",
  "ftrace_check_for_weak_functions",
  "slab_sysfs_init",
  "crypto_kdf108_init",
];

/** Returns the kernel's command line. It passes the arguments `vm_*` to guest/init.sh. */
function kernelArguments(machine: Machine, own: readonly string[]): string {
  const { architecture, accelerator, tscKHz, address, gateway } = machine;
  return [
    "console=ttyS0",
    ...architecture === "aarch64" ? ["console=ttyAMA0"] : [],
    // A damaged kernel ends its machine, which would otherwise hang and count as running.
    "loglevel=3 oops=panic panic=-1 cryptomgr.notests",
    `initcall_blacklist=${SKIPPED_INITCALLS}`,
    ...accelerator === "emulation" ? ["mitigations=off no_timer_check"] : [],
    // An emulated guest cannot measure its clock reliably.
    ...tscKHz === undefined ? [] : [`tsc=reliable tsc_early_khz=${tscKHz}`],
    ...own,
    ...machine.isPrivileged ? [`vm_modules=${own.includes("vm_root=disk") ? "vdb" : "vda"}`] : [],
    ...machine.dockerDataIndex === undefined ? [] : [`vm_docker_data=${machine.dockerDataIndex}`],
    `vm_address=${address} vm_gateway=${gateway} vm_control=${CONTROL_TAP.guestAddress}`,
    `vm_address6=${address && ipv6Of(address)} vm_has_ipv6=${machine.hasIpv6 ? 1 : 0}`,
  ].join(" ");
}

/** Returns the kernel's arguments for a root on virtiofs. Each file in the guest's cache takes a descriptor and memory of the node. */
function sharedRoot({ memoryMiB, maxOpenFiles }: Machine): string {
  const cached = Math.min(8_192 + 2 * memoryMiB, Math.floor(maxOpenFiles / 4));
  return `vm_root=virtiofs vm_open_files=${maxOpenFiles} vm_cached_files=${cached}`;
}

/** Returns the arguments of virtiofsd: of the one in C that QEMU had until version 7.2 (`isLegacy`), or of its successor. */
export function virtiofsdArguments({ isLegacy }: { isLegacy: boolean }): string[] {
  const common = ["sandbox=chroot", "cache=auto", "xattr", "modcaps=-mknod:-setfcap"];
  const options = isLegacy
    ? ["-o", ["source=/share", ...common, "announce_submounts", "log_level=err"].join()]
    : ["shared-dir=/share", ...common, "announce-submounts", "log-level=error", "inode-file-handles=never"]
      .map((option) => `--${option}`);
  // Zero keeps the container's limit.
  return [`--socket-path=${VMM_PATHS.virtiofs}`, "--rlimit-nofile=0", ...options];
}
