import type { Accelerator, VmProvider } from "../contract/runtimes.ts";
import { ipv6Of } from "../network/ipv6/addresses.ts";
import { CONTROL_TAP, DATA_TAP } from "../network/taps.ts";
import type { Architecture } from "../oci/seccomp.ts";
import { isAtLeast, type VmmVersion } from "./version.ts";

/**
 * Paths inside the container in which the VMM runs. The script supervisor.sh hardcodes all of them except the
 * first three.
 */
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

/** The character devices that a VMM opens, with their fixed device numbers. */
export const TUN = { path: "/dev/net/tun", major: 10, minor: 200 };
export const KVM = { path: "/dev/kvm", major: 10, minor: 232 };

/** The hardware and network of a virtual machine. */
export interface Machine {
  architecture: Architecture;
  accelerator: Accelerator;
  /** Absent for QEMU, and if the VMM names no release. */
  vmmVersion?: VmmVersion;
  cpus: number;
  memoryMiB: number;
  /** Limit of open files in the VMM's container. */
  maxOpenFiles: number;
  /** IPv4 address of the container; empty if the container has only a loopback interface. */
  address: string;
  gateway: string;
  /** Whether the node already has IPv6. If not, the guest adds its IPv6 address once the node gets IPv6. */
  hasIpv6?: boolean;
  /** Frequency of the host's time stamp counter, in kHz. Only for emulation on x86. */
  tscKHz?: number;
  /**
   * Whether the machine's RAM is backed by a file and the VMM has a monitor, both of which suspend.sh needs.
   * Only for QEMU.
   */
  canSuspend?: boolean;
  /** Whether the guest is privileged, and gets the read-only disk `VMM_PATHS.modules`. */
  isPrivileged?: boolean;
  /**
   * Index of the container's volume or bind mount in which the guest creates a disk image for Docker's data.
   * Only for privileged guests.
   */
  dockerDataIndex?: number;
  /** Path of the read-only disk with the helper of a sandbox, which the guest mounts at that same path. Only for Firecracker. */
  helperDisk?: string;
}

/** What differs between virtual machine monitors (VMMs). */
export interface VmDriver {
  /** Returns the name of the VMM's program. */
  program(architecture: Architecture): string;
  /** How the guest gets the container's root file system. */
  root: "virtiofs" | "disk";
  canEmulate: boolean;
  /**
   * Returns the VMM's arguments, and the content of the file `VMM_PATHS.config` if the arguments refer to it.
   */
  launch(machine: Machine): { args: string[]; config?: unknown };
}

const TAPS = [DATA_TAP, CONTROL_TAP];

/**
 * QEMU options for the disk of kernel modules. Locking is off, because all privileged guests share this file,
 * and one VMM's lock must not keep another from starting.
 */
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
    // Under emulation, five-level page tables and "fast" string instructions are slower than their
    // alternatives, so disable them.
    const emulated = isX86 ? "max,la57=off,erms=off,fsrm=off" : "max";
    const ram = machine.canSuspend ? `file,mem-path=${VMM_PATHS.ram}` : "memfd";
    // Disable nested virtualization for privileged guests. They could otherwise load the KVM modules, and so
    // attack the host kernel's code for nested virtualization.
    const unnested = isX86 && isPrivileged ? ",vmx=off,svm=off" : "";
    const options = [
      ["-M", `${isX86 ? "microvm,rtc=on" : "virt,gic-version=max"},memory-backend=ram`],
      accelerator === "kvm"
        ? ["-accel", "kvm", "-cpu", `host${unnested}`]
        : ["-accel", "tcg,tb-size=32", "-cpu", `${emulated}${unnested}`],
      // Use qboot. With SeaBIOS, the default of Debian 13's QEMU 10, some guests hang at boot.
      isX86 ? ["-bios", "qboot.rom"] : [],
      ["-smp", `${cpus}`, "-m", `${memoryMiB}`],
      // The memory must be shared, because virtiofsd reads and writes the guest's memory.
      ["-object", `memory-backend-${ram},id=ram,size=${memoryMiB}M,share=on`],
      machine.canSuspend
        ? ["-chardev", `pipe,id=qmp,path=${VMM_PATHS.monitor}`, "-mon", "qmp,mode=control"]
        : [],
      ["-nodefaults", "-no-user-config", "-display", "none", "-no-reboot", "-serial", "stdio"],
      ["-sandbox", "on,obsolete=deny,elevateprivileges=deny,spawn=deny,resourcecontrol=deny"],
      ["-kernel", VMM_PATHS.kernel, "-initrd", VMM_PATHS.initramfs],
      ["-append", kernelArguments(machine, ["reboot=t", "vm_bus=mmio", sharedRoot(machine)])],
      // virtiofsd rejects legacy virtio devices.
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
      machine.isPrivileged ? ["--disk", cloudHypervisorModules(machine)] : [],
      ["--serial", "tty", "--console", "off"],
    ].flat(),
  }),
};

/**
 * The first release of Cloud Hypervisor with the disk option `image_type`. Earlier releases reject the option,
 * and releases from 52 on deprecate disks without it.
 */
const FIRST_WITH_IMAGE_TYPE: VmmVersion = { major: 50, minor: 1 };

function cloudHypervisorModules({ vmmVersion }: Machine): string {
  const disk = `path=${VMM_PATHS.modules},readonly=on`;
  const hasImageType = vmmVersion !== undefined && isAtLeast(vmmVersion, FIRST_WITH_IMAGE_TYPE);
  return hasImageType ? `${disk},image_type=raw` : disk;
}

/** Returns Firecracker's read-only drives. The guest names them in this order, after its root. */
function readOnlyDrives({ isPrivileged, helperDisk }: Machine): object[] {
  return Object.entries({ modules: isPrivileged && VMM_PATHS.modules, helper: helperDisk })
    .filter(([, path]) => path)
    .map(([id, path]) => ({ drive_id: id, path_on_host: path, is_root_device: false, is_read_only: true }));
}

const firecracker: VmDriver = {
  program: () => "firecracker",
  root: "disk",
  canEmulate: false,
  // Each entry of the configuration is the body of the Firecracker API call with that name.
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
        // The default cache type would ignore the guest's fsync.
        cache_type: "Writeback",
      }, ...readOnlyDrives(machine)],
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

/**
 * Kernel initialization steps for tracing, debugging and self-tests that guests skip, because they are slow
 * and take 9 MiB. As a result, ftrace does not work in guests.
 */
const SKIPPED_INITCALLS = [
  "tracer_init_tracefs",
  "trace_eval_init",
  "init_blk_tracer",
  "ftrace_check_for_weak_functions",
  "slab_sysfs_init",
  "crypto_kdf108_init",
];

/** Returns the guest kernel's command line. The arguments `vm_*` are for guest/init.sh. */
function kernelArguments(machine: Machine, own: readonly string[]): string {
  const { architecture, accelerator, tscKHz, address, gateway } = machine;
  return [
    "console=ttyS0",
    ...architecture === "aarch64" ? ["console=ttyAMA0"] : [],
    // Shut the virtual machine down after a kernel oops or panic. It would otherwise hang and still count as
    // running.
    "loglevel=3 oops=panic panic=-1 cryptomgr.notests",
    `initcall_blacklist=${SKIPPED_INITCALLS}`,
    ...accelerator === "emulation" ? ["mitigations=off no_timer_check"] : [],
    // Pass the clock frequency, because an emulated guest cannot measure it reliably.
    ...tscKHz === undefined ? [] : [`tsc=reliable tsc_early_khz=${tscKHz}`],
    ...own,
    ...machine.isPrivileged ? [`vm_modules=${own.includes("vm_root=disk") ? "vdb" : "vda"}`] : [],
    ...machine.dockerDataIndex === undefined ? [] : [`vm_docker_data=${machine.dockerDataIndex}`],
    ...machine.helperDisk === undefined
      ? []
      : [`vm_helper=${machine.helperDisk} vm_helper_disk=${machine.isPrivileged ? "vdc" : "vdb"}`],
    `vm_address=${address} vm_gateway=${gateway} vm_control=${CONTROL_TAP.guestAddress}`,
    `vm_address6=${address && ipv6Of(address)} vm_has_ipv6=${machine.hasIpv6 ? 1 : 0}`,
  ].join(" ");
}

/**
 * Returns the kernel arguments for a root on virtiofs. They limit the guest's file cache, because each cached
 * file costs the host a file descriptor and memory.
 */
function sharedRoot({ memoryMiB, maxOpenFiles }: Machine): string {
  const cached = Math.min(8_192 + 2 * memoryMiB, Math.floor(maxOpenFiles / 4));
  return `vm_root=virtiofs vm_open_files=${maxOpenFiles} vm_cached_files=${cached}`;
}

/**
 * Returns the arguments for virtiofsd. `isLegacy` selects the C implementation that QEMU shipped until
 * version 7.2, instead of its successor.
 */
export function virtiofsdArguments({ isLegacy }: { isLegacy: boolean }): string[] {
  const common = ["sandbox=chroot", "cache=auto", "xattr", "modcaps=-mknod:-setfcap"];
  const options = isLegacy
    ? ["-o", ["source=/share", ...common, "announce_submounts", "log_level=err"].join()]
    : ["shared-dir=/share", ...common, "announce-submounts", "log-level=error", "inode-file-handles=never"]
      .map((option) => `--${option}`);
  // With `--rlimit-nofile=0`, virtiofsd keeps the container's limit of open files.
  return [`--socket-path=${VMM_PATHS.virtiofs}`, "--rlimit-nofile=0", ...options];
}
