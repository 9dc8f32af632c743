import { existsSync, readdirSync, realpathSync } from "node:fs";
import { resolve } from "node:path";
import { type Accelerator, VM_PROVIDERS, type VmProvider } from "../contract/runtimes.ts";
import { reasonOf, RuntimeError } from "../lib/errors.ts";
import { KeyedLock } from "../lib/locks.ts";
import { findProgram } from "../lib/programs.ts";
import { type BootFiles, ensureBootFiles } from "./boot_files.ts";
import { DRIVERS, KVM, TUN } from "./drivers.ts";
import { chooseAccelerator, vmError, type VmSelection, type VmSettings } from "./selection.ts";
import { checkedVersion, type VmmVersion } from "./version.ts";

/** Debian's packages of the programs that every virtual machine needs, by program. */
const COMMON_PACKAGES: Readonly<Record<string, string>> = {
  busybox: "busybox-static",
  crun: "crun",
  dropbear: "dropbear-bin",
  ssh: "openssh-client",
  tc: "iproute2",
};

/** Debian's packages of the programs that only some providers, kernels or privileged guests need. */
const OTHER_PACKAGES: Readonly<Record<string, string>> = {
  [`qemu-system-${Deno.build.arch}`]: Deno.build.arch === "x86_64" ? "qemu-system-x86" : "qemu-system-arm",
  "virtiofsd": "virtiofsd",
  "mkfs.ext4": "e2fsprogs",
  "age": "age",
  "depmod": "kmod",
  "lz4": "lz4",
  "xz": "xz-utils",
  "zstd": "zstd",
};

const PACKAGES = { ...COMMON_PACKAGES, ...OTHER_PACKAGES };

/** The Debian packages that virtual machines use. */
export const VM_PACKAGES: readonly string[] = Object.values(PACKAGES);

/** Directory of the virtiofsd that QEMU shipped until version 7.2. The successor is in /usr/libexec. */
const LEGACY_VIRTIOFSD_DIR = "/usr/lib/qemu";

const INSTALL = "run `hypercore install --vm` on the node";

/** The programs and boot files with which this node runs one kind of virtual machine. */
export interface ResolvedVm {
  provider: VmProvider;
  accelerator: Accelerator;
  /** Path of the VMM. */
  program: string;
  /** Absent for QEMU, and if the VMM names no release. */
  vmmVersion?: VmmVersion;
  /** The virtiofsd to use. Absent if the guest's root is a disk. */
  virtiofsd?: { program: string; isLegacy: boolean };
  /** Why the virtual machine cannot be suspended to a file; absent if it can. */
  suspendBlocker?: string;
  boot: BootFiles;
}

export interface VmHostOptions {
  dataDir: string;
  /** Directories searched for programs. */
  searchPath: readonly string[];
  settings: VmSettings;
}

/**
 * Finds the programs, devices and kernels that this node has for virtual machines. All errors are
 * `precondition`, and name the remedy.
 */
export class VmHost {
  readonly #options: VmHostOptions;
  readonly #builds = new KeyedLock();

  constructor(options: VmHostOptions) {
    this.#options = options;
  }

  /**
   * Returns everything that a virtual machine needs. Builds the boot files if necessary, which takes about a
   * second.
   */
  async resolve(selection: VmSelection, guest: { isPrivileged?: boolean } = {}): Promise<ResolvedVm> {
    return { ...await this.check(selection), boot: await this.prepareGuest(selection.kernel, guest) };
  }

  /**
   * Checks that this node can run a virtual machine with the selected VMM and kernel, and returns the
   * programs to use. Unlike {@linkcode resolve}, it does not build the boot files.
   */
  async check(selection: VmSelection): Promise<Omit<ResolvedVm, "boot">> {
    const { provider, kernel } = selection;
    const driver = DRIVERS[provider];
    const program = this.#require(driver.program(Deno.build.arch));
    const vmmVersion = await checkedVersion(provider, program);
    const files = this.#require(driver.root === "virtiofs" ? "virtiofsd" : "mkfs.ext4");
    for (const name of Object.keys(COMMON_PACKAGES)) this.#require(name);
    this.#kernel(kernel);
    if (!existsSync(TUN.path)) {
      throw vmError("precondition", `the node has no ${TUN.path}; load its driver with \`modprobe tun\``);
    }
    const virtiofsd = { program: files, isLegacy: files.startsWith(`${LEGACY_VIRTIOFSD_DIR}/`) };
    const accelerator = chooseAccelerator(selection, {
      kvmProblem: await kvmProblem(),
      canEmulate: driver.canEmulate,
      allowsEmulation: this.#options.settings.allowsEmulation,
    });
    const suspendBlocker = this.#suspendBlocker(provider, virtiofsd);
    return {
      provider,
      accelerator,
      program,
      vmmVersion,
      suspendBlocker,
      ...driver.root === "virtiofs" && { virtiofsd },
    };
  }

  /** Returns the providers that can run a guest with the default kernel. */
  async providers(): Promise<VmProvider[]> {
    const working: VmProvider[] = [];
    for (const provider of VM_PROVIDERS) {
      try {
        await this.check({ provider });
        working.push(provider);
      } catch (error) {
        if (!(error instanceof RuntimeError)) throw error;
      }
    }
    return working;
  }

  /**
   * Returns the Debian packages that the provider qemu still needs, excluding the kernel. Call this again
   * after installing them, because only then is it known whether QEMU includes virtiofsd.
   */
  missingPackages(): string[] {
    const missing = Object.keys(PACKAGES).filter((name) => this.#find(name) === undefined);
    const hasQemu = !missing.includes(DRIVERS.qemu.program(Deno.build.arch));
    return missing.filter((name) => hasQemu || name !== "virtiofsd").map((name) => PACKAGES[name]);
  }

  /**
   * Returns the boot files for a kernel, or for the default kernel. Builds them unless they are up to date.
   */
  async prepareGuest(kernel?: string, { isPrivileged }: { isPrivileged?: boolean } = {}): Promise<BootFiles> {
    const source = this.#kernel(kernel);
    const options = {
      dir: `${this.#options.dataDir}/boot-files`,
      find: (name: string) => this.#require(name),
      isPrivileged,
    };
    return await this.#builds.run(source, () => ensureBootFiles(source, options));
  }

  #suspendBlocker(provider: VmProvider, { isLegacy }: { isLegacy: boolean }): string | undefined {
    if (provider !== "qemu") return "only the provider qemu can suspend";
    if (isLegacy) return "the node's QEMU is too old to suspend; that of Debian 13 can";
    // Look for the encryption program `age` only in /usr/bin. The supervisor script that runs it, in the
    // VMM's container, has that directory on its PATH.
    if (findProgram("age", ["/usr/bin"]) === undefined) {
      return `the program "age" was missing when the workload started; ${INSTALL}`;
    }
  }

  /** Returns the path of the kernel that a workload requests, or of the default kernel. */
  #kernel(wanted: string | undefined): string {
    const { dataDir, settings } = this.#options;
    const path = wanted === undefined ? settings.kernel : resolve(wanted);
    if (path === undefined) return this.#defaultKernel();
    // Allow kernels only from these directories. Otherwise a workload could make the agent read any host file
    // as its kernel, including one that a workload has written.
    const directories = ["/boot", `${dataDir}/vm`];
    if (path !== settings.kernel && !directories.some((directory) => path.startsWith(`${directory}/`))) {
      throw vmError(
        "precondition",
        `kernel "${path}" is not below ${directories.join(" or ")}; copy it there`,
      );
    }
    if (existsSync(path)) return path;
    throw vmError(
      "precondition",
      `kernel "${path}" does not exist; copy it to the node, or omit the kernel option`,
    );
  }

  #defaultKernel(): string {
    const boot = `${kernelDir(this.#options.dataDir)}/boot`;
    const stored = existsSync(boot)
      ? readdirSync(boot).find((name) => name.startsWith("vmlinuz-"))
      : undefined;
    const path = stored === undefined ? `/boot/vmlinuz-${Deno.osRelease()}` : `${boot}/${stored}`;
    if (existsSync(path)) return path;
    throw vmError("precondition", `there is no kernel for guests; ${INSTALL}`);
  }

  #require(name: string): string {
    const path = this.#find(name);
    // Resolve symbolic links, because the VMM's container has only /usr, and not the links that lead there.
    if (path !== undefined) return realpathSync(path);
    const remedy = name in PACKAGES ? `${INSTALL} (package ${PACKAGES[name]})` : "put it into /usr/local/bin";
    throw vmError("precondition", `program "${name}" is missing; ${remedy}`);
  }

  #find(name: string): string | undefined {
    return findProgram(name, [...this.#options.searchPath, "/usr/libexec", LEGACY_VIRTIOFSD_DIR]);
  }
}

/** Returns the directory in which `install --vm` unpacks the package of the default kernel. */
export function kernelDir(dataDir: string): string {
  return `${dataDir}/vm/kernel`;
}

/**
 * Returns why KVM is unavailable, or undefined if it is available. Checks the CPU first, because `/dev/kvm`
 * can exist even if the CPU lacks virtualization.
 */
export async function kvmProblem(): Promise<string | undefined> {
  if (!hasVirtualization(await Deno.readTextFile("/proc/cpuinfo"))) {
    return "the CPU has no hardware virtualization (vmx or svm)";
  }
  try {
    (await Deno.open(KVM.path, { read: true, write: true })).close();
  } catch (error) {
    return `${KVM.path} cannot be used (${reasonOf(error)})`;
  }
}

/**
 * Reports whether the CPU supports virtualization, according to the content of `/proc/cpuinfo`. Always true on arm64, where this
 * file does not show it.
 */
export function hasVirtualization(cpuinfo: string): boolean {
  const flags = /^flags\s*:(.*)$/m.exec(cpuinfo);
  return flags === null || /\b(vmx|svm)\b/.test(flags[1]);
}

/**
 * Returns the frequency of the time stamp counter in kHz, from the content of `/proc/cpuinfo`. Returns
 * undefined on CPUs other than x86. Uses "bogomips", which the kernel derives from that frequency, because
 * "cpu MHz" changes with the load.
 */
export function tscKHz(cpuinfo: string): number | undefined {
  const bogomips = /^bogomips\s*: ([\d.]+)$/m.exec(cpuinfo)?.[1];
  return bogomips === undefined ? undefined : Math.round(Number(bogomips) * 500);
}
