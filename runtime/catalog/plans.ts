import { RuntimeError } from "../lib/errors.ts";

/** A requirement of a runtime. */
export type Requirement =
  /** A program on PATH. */
  | { kind: "program"; name: string }
  /** An existing regular file. */
  | { kind: "file"; path: string; what: string }
  /** Hardware virtualization. */
  | { kind: "kvm" };

/** Options that containerd passes to the shim. */
export type ShimOptions =
  | { kind: "none" }
  /** A message of type `containerd.runc.v1.Options`. */
  | { kind: "runc" }
  /** A message of type `runtimeoptions.v1.Options`, with the path of a configuration file that the shim reads. */
  | { kind: "config-file"; typeUrl: string; path: string }
  | { kind: "json"; typeUrl: string; value: unknown };

/** Name, host requirements and shim options of a containerd runtime. */
export interface RuntimePlan {
  /** Name of the runtime in containerd. containerd derives the name of the shim's program from it. */
  name: string;
  requires: readonly Requirement[];
  options: ShimOptions;
  /** Whether the runtime needs a tap device from the CNI plugin tc-redirect-tap. False for Kata, which creates its own. */
  isVm: boolean;
}

/**
 * Directories from which Kata configurations can be selected. Without this restriction, a workload's options could make the shim
 * read arbitrary files as root.
 */
const KATA_CONFIG_DIRS: readonly string[] = [
  "/etc/kata-containers",
  "/opt/kata/share/defaults/kata-containers",
  "/usr/share/defaults/kata-containers",
  "/usr/local/share/defaults/kata-containers",
];

/** Maximum number of vCPUs of a micro VM, as in the original program in Go. */
const MAX_MICRO_VM_VCPUS = 64;
/** Minimum memory of a micro VM, MiB, as in the original program in Go. */
const MIN_MICRO_VM_MIB = 1024;
/** Maximum memory of a micro VM, MiB, as in the original program in Go. */
const MAX_MICRO_VM_MIB = 32_768;

/** Runtime of containers that do not select one. */
export const DEFAULT_RUNTIME = "runc";

/** Name of the runtime crun, which starts containers faster than runc. */
export const CRUN_RUNTIME = "crun";

/** Name of the gVisor runtime, whose plan depends on the installed build; see `planGvisor`. */
export const GVISOR_RUNTIME = "runsc";

/** Reports whether containers of a runtime run on their own kernel instead of the host's. */
export function hasOwnKernel(name: string): boolean {
  return [GVISOR_RUNTIME, "kata", "cloud-hypervisor", "firecracker", "hypercore.example"].includes(name);
}

/** Returns the plan for any runtime except gVisor and crun. Throws `invalid` for invalid names, options and VM specs. */
export function planRuntime(selection: RuntimeSelection): RuntimePlan {
  const name = selection.name || DEFAULT_RUNTIME;
  if (selection.microVm && name !== "hypercore.example") {
    throw invalidRuntime(name, "a micro VM spec is for hypercore.example only");
  }
  switch (name) {
    case "runc":
      checkOptions(selection, []);
      return shim("io.containerd.runc.v2", { options: { kind: "runc" }, programs: ["runc"] });
    case "kata":
      return kata(selection, undefined);
    case "cloud-hypervisor":
      return kata(selection, "configuration-clh.toml");
    case "firecracker":
      checkOptions(selection, []);
      return shim("aws.firecracker", { isVm: true, needsKvm: true, programs: ["firecracker"] });
    case "hypercore.example":
      return microVm(selection);
    default:
      return other(selection);
  }
}

/**
 * Returns the name of the shim's program, which containerd derives from the last two needs of a runtime name.
 */
export function shimProgram(name: string): string {
  return `containerd-shim-${name.split(".").slice(-2).join("-")}`;
}

/** Throws `invalid` if the selection has an option that its runtime does not support. */
export function checkOptions(selection: RuntimeSelection, known: readonly string[]): void {
  const unknown = Object.keys(selection.options).find((key) => !known.includes(key));
  if (unknown === undefined) return;
  const hint = known.length > 0 ? `it knows ${known.join(", ")}` : "it has none";
  throw invalidRuntime(selection.name, `unknown option "${unknown.slice(0, 64)}"; ${hint}`);
}

/** Creates the error for an invalid runtime selection. */
function invalidRuntime(name: string, reason: string): RuntimeError {
  return new RuntimeError("invalid", `Cannot use runtime "${name.slice(0, 64)}": ${reason}`);
}

function shim(
  name: string,
  needs: {
    options?: ShimOptions;
    programs?: readonly string[];
    files?: readonly { path: string; what: string }[];
    isVm?: boolean;
    needsKvm?: boolean;
  },
): RuntimePlan {
  return {
    name,
    isVm: needs.isVm ?? false,
    options: needs.options ?? { kind: "none" },
    requires: [
      { kind: "program", name: shimProgram(name) },
      ...(needs.programs ?? []).map((name) => ({ kind: "program" as const, name })),
      ...(needs.files ?? []).map((file) => ({ kind: "file" as const, ...file })),
      ...needs.needsKvm ? [{ kind: "kvm" as const }] : [],
    ],
  };
}

function kata(selection: RuntimeSelection, defaultConfig: string | undefined): RuntimePlan {
  checkOptions(selection, ["config"]);
  const config = selection.options.config ?? defaultConfig;
  const name = "io.containerd.kata.v2";
  if (config === undefined) return shim(name, { needsKvm: true });
  const path = config.startsWith("/") ? config : `${KATA_CONFIG_DIRS[1]}/${config}`;
  const file = path.split("/").pop() as string;
  if (!KATA_CONFIG_DIRS.some((dir) => path === `${dir}/${file}`) || !/^[\w.-]+\.toml$/.test(file)) {
    throw invalidRuntime(
      selection.name,
      `config "${config.slice(0, 128)}" is not a .toml in ${KATA_CONFIG_DIRS.join(", ")}`,
    );
  }
  return shim(name, {
    needsKvm: true,
    files: [{ path, what: "configuration" }],
    options: { kind: "config-file", typeUrl: "io.containerd.kata.v2.options", path },
  });
}

/** Hypervisor paths by provider name. The VM shim of the original Go implementation supports only these providers. */
const PROVIDERS: Readonly<Record<string, string>> = {
  firecracker: "/usr/bin/firecracker",
  cloudhypervisor: "/usr/bin/cloud-hypervisor",
};

function microVm(selection: RuntimeSelection): RuntimePlan {
  checkOptions(selection, []);
  const spec = selection.microVm;
  if (!spec) throw invalidRuntime(selection.name, "it needs a micro VM spec");
  checkMicroVm(selection.name, spec);
  return shim("hypercore.example", {
    isVm: true,
    needsKvm: true,
    files: [
      { path: PROVIDERS[spec.provider], what: "hypervisor" },
      ...spec.kernel ? [{ path: spec.kernel, what: "kernel" }] : [],
      ...spec.rootfsPath ? [{ path: spec.rootfsPath, what: "root file system" }] : [],
    ],
    // The Go original's shim accepts JSON and ignores the type URL. `memory_inmb` is the field's name there.
    options: {
      kind: "json",
      typeUrl: "models.MicroVMSpec",
      value: {
        provider: spec.provider,
        kernel: spec.kernel,
        vcpu: spec.vcpu,
        memory_inmb: spec.memoryMiB,
        host_net_dev: spec.hostNetDev,
        rootfs_path: spec.rootfsPath,
      },
    },
  });
}

function checkMicroVm(name: string, spec: MicroVmSpec): void {
  const refuse = (reason: string) => {
    throw invalidRuntime(name, reason);
  };
  if (!Object.hasOwn(PROVIDERS, spec.provider)) {
    refuse(`provider "${spec.provider.slice(0, 64)}" is not one of ${Object.keys(PROVIDERS).join(", ")}`);
  }
  if (!Number.isInteger(spec.vcpu) || spec.vcpu < 1 || spec.vcpu > MAX_MICRO_VM_VCPUS) {
    refuse(`${spec.vcpu} vCPUs are not between 1 and ${MAX_MICRO_VM_VCPUS}`);
  }
  if (
    !Number.isInteger(spec.memoryMiB) || spec.memoryMiB < MIN_MICRO_VM_MIB ||
    spec.memoryMiB > MAX_MICRO_VM_MIB
  ) {
    refuse(`${spec.memoryMiB} MiB are not between ${MIN_MICRO_VM_MIB} and ${MAX_MICRO_VM_MIB}`);
  }
  for (const path of [spec.kernel, spec.rootfsPath]) {
    if (path && (!path.startsWith("/") || path.includes("\0"))) {
      refuse(`"${path.slice(0, 128)}" is not an absolute path`);
    }
  }
  if (!/^[\w.-]{0,15}$/.test(spec.hostNetDev)) {
    refuse(`"${spec.hostNetDev.slice(0, 64)}" is not a network interface`);
  }
}

function other(selection: RuntimeSelection): RuntimePlan {
  const { name, options } = selection;
  // containerd also accepts a path, but a caller must not choose a program that runs as root.
  if (name.length > 128 || !/^[A-Za-z0-9_-]+(\.[A-Za-z0-9_-]+)+$/.test(name)) {
    throw invalidRuntime(
      name,
      "it is neither a known runtime nor a containerd runtime name such as io.containerd.runc.v2",
    );
  }
  checkOptions(selection, ["type_url", "config_path"]);
  const { type_url: typeUrl, config_path: path } = options;
  if (typeUrl === undefined && path === undefined) {
    return shim(
      name,
      name === "io.containerd.runc.v2" ? { options: { kind: "runc" }, programs: ["runc"] } : {},
    );
  }
  if (!typeUrl || !path?.startsWith("/") || path.includes("\0")) {
    throw invalidRuntime(name, "type_url and config_path (an absolute path) go together");
  }
  // A configuration names programs that run as root, so it must not be a file that a workload has written.
  if (!["/etc", ...KATA_CONFIG_DIRS].some((dir) => path.startsWith(`${dir}/`)) || path.includes("/../")) {
    throw invalidRuntime(
      name,
      `config_path "${path.slice(0, 128)}" is not below /etc or a directory of Kata`,
    );
  }
  return shim(name, {
    files: [{ path, what: "configuration" }],
    options: { kind: "config-file", typeUrl, path },
  });
}

/**
 * gVisor's platforms (mechanisms that intercept system calls) in order of preference. kvm is used only on request, because not
 * every CPU supports it.
 */
const GVISOR_PLATFORMS = ["systrap", "ptrace", "kvm"] as const;

/** Capabilities of the installed runsc. */
export interface GvisorHost {
  /** Whether the shim `containerd-shim-runsc-v1` is on PATH. */
  hasShim: boolean;
  platforms: readonly string[];
}

/** Result of {@linkcode planGvisor}: the containerd shim, and arguments of runsc. */
export interface GvisorPlan {
  via: "own-shim" | "runc-shim";
  platform: string;
  network: string;
}

/**
 * Parses the supported platforms from the output of `runsc flags`; they differ between builds.
 *
 * @example
 * ```ts
 * import { parsePlatforms } from "./plans.ts";
 * parsePlatforms("-platform string\n  specifies which platform to use: ptrace (default), kvm."); // ["ptrace", "kvm"]
 * ```
 */
export function parsePlatforms(flags: string): string[] {
  const list = /which platform to use: ([^\n]*)/.exec(flags)?.[1] ?? "";
  return GVISOR_PLATFORMS.filter((platform) => new RegExp(`\\b${platform}\\b`).test(list));
}

/**
 * Selects the containerd shim and the arguments of runsc. Throws `invalid` for invalid options.
 *
 * - `platform`: `systrap`, `ptrace` or `kvm`.
 * - `network`: network stack of the container. `host`: the kernel's, in the container's network namespace (default). `sandbox`:
 *   gVisor's own. `none`: loopback only.
 */
export function planGvisor(selection: RuntimeSelection, host: GvisorHost): GvisorPlan {
  checkOptions(selection, ["platform", "network"]);
  const { platform, network = "host" } = selection.options;
  if (!["host", "sandbox", "none"].includes(network)) {
    throw invalidRuntime(selection.name, `network "${network.slice(0, 64)}" is not host, sandbox or none`);
  }
  if (platform !== undefined && !host.platforms.includes(platform)) {
    const known = host.platforms.join(", ") || "none";
    throw invalidRuntime(
      selection.name,
      `this runsc has no platform "${platform.slice(0, 64)}"; it has ${known}`,
    );
  }
  const chosen = platform ?? host.platforms.find((known) => known !== "kvm");
  if (chosen === undefined) {
    throw invalidRuntime(selection.name, "this runsc names no platform that works everywhere");
  }
  return { via: host.hasShim ? "own-shim" : "runc-shim", platform: chosen, network };
}

/** A containerd runtime by name, with its options; see `RuntimeSelection` in cluster.proto. */
export interface RuntimeSelection {
  /**
   * "runc", "crun", "runsc", "kata", "firecracker", "cloud-hypervisor", "hypercore.example", or any containerd
   * runtime name.
   */
  name: string;
  options: Readonly<Record<string, string>>;
  /** Options of "hypercore.example", the VM shim of the original program in Go; absent for other runtimes. */
  microVm?: MicroVmSpec;
}

/** Options for the VM shim of the original Go implementation. */
export interface MicroVmSpec {
  provider: string;
  vcpu: number;
  memoryMiB: number;
  hostNetDev: string;
  kernel: string;
  rootfsPath: string;
}
