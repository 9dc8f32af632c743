import { type RuntimeSelection, VM_PROVIDERS } from "../contract/runtimes.ts";
import { cannot, type RuntimeError } from "../lib/errors.ts";
import { commandLine } from "../lib/wording/command_line.ts";
import { VM_RUNTIME } from "../vm/selection.ts";

/** A requirement of a runtime. */
export type Requirement =
  /** A program on PATH. */
  | { kind: "program"; name: string }
  /** The runtime requires a regular file at `path`. */
  | { kind: "file"; path: string; what: string }
  /** The runtime requires hardware virtualization (KVM). */
  | { kind: "kvm" };

/** Options that containerd passes to the shim. */
export type ShimOptions =
  | { kind: "none" }
  /** A message of type `containerd.runc.v1.Options`. */
  | { kind: "runc" }
  /** A message of type `runtimeoptions.v1.Options`, with the path of a configuration file that the shim reads. */
  | { kind: "config-file"; typeUrl: string; path: string };

/** Name, host requirements and shim options of a containerd runtime. */
export interface RuntimePlan {
  /** Name of the runtime in containerd. containerd derives the name of the shim's program from it. */
  name: string;
  requires: readonly Requirement[];
  options: ShimOptions;
}

/** Runtime of containers that do not select one. */
export const DEFAULT_RUNTIME = "runc";

/** Name of the runtime crun, which starts containers faster than runc. */
export const CRUN_RUNTIME = "crun";

/** Name of the gVisor runtime. Its shim and arguments depend on the installed build; see `planGvisor`. */
export const GVISOR_RUNTIME = "runsc";

/** Reports whether containers of a runtime run on their own kernel instead of the host's. */
export function hasOwnKernel(name: string): boolean {
  return name === GVISOR_RUNTIME || name === VM_RUNTIME;
}

/**
 * Reports whether the task of a runtime's container is a plain process of the host, whose cgroup counts its usage.
 * Other runtimes deliver signals and measure usage inside their own sandbox.
 */
export function hasPlainTasks(name = ""): boolean {
  return [DEFAULT_RUNTIME, CRUN_RUNTIME, VM_RUNTIME].includes(name);
}

/**
 * Returns the name, host requirements and shim options for runc, or for a runtime that is selected by its
 * name in containerd. Throws `invalid` for invalid names and options.
 */
export function planRuntime(selection: RuntimeSelection): RuntimePlan {
  const name = selection.name || DEFAULT_RUNTIME;
  if (VM_PROVIDERS.some((provider) => provider === name)) {
    throw invalidRuntime(
      name,
      `it is a provider of the runtime ${VM_RUNTIME}; use ${commandLine`--provider ${name}`}`,
    );
  }
  if (name !== DEFAULT_RUNTIME) return other(selection);
  checkOptions(selection, []);
  return shim("io.containerd.runc.v2", { options: { kind: "runc" }, programs: ["runc"] });
}

/**
 * Returns the name of the shim's program, which containerd derives from the last two parts of a runtime name.
 */
export function shimProgram(name: string): string {
  return `containerd-shim-${name.split(".").slice(-2).join("-")}`;
}

/**
 * Throws `invalid` if a workload's choice of runtime has an option that is not in `known`, the options that
 * this runtime supports.
 */
export function checkOptions(selection: RuntimeSelection, known: readonly string[]): void {
  const unknown = Object.keys(selection.options).find((key) => !known.includes(key));
  if (unknown === undefined) return;
  const hint = known.length > 0 ? `valid options: ${known.join(", ")}` : "this runtime takes no options";
  throw invalidRuntime(selection.name, `unknown option "${unknown.slice(0, 64)}"; ${hint}`);
}

/** Creates the error for an invalid runtime selection. */
function invalidRuntime(name: string, reason: string): RuntimeError {
  return cannot(`use runtime "${name.slice(0, 64)}"`, "invalid", reason);
}

function shim(
  name: string,
  needs: {
    options?: ShimOptions;
    programs?: readonly string[];
    files?: readonly { path: string; what: string }[];
  },
): RuntimePlan {
  return {
    name,
    options: needs.options ?? { kind: "none" },
    requires: [
      { kind: "program", name: shimProgram(name) },
      ...(needs.programs ?? []).map((name) => ({ kind: "program" as const, name })),
      ...(needs.files ?? []).map((file) => ({ kind: "file" as const, ...file })),
    ],
  };
}

function other(selection: RuntimeSelection): RuntimePlan {
  const { name, options } = selection;
  // Reject paths. containerd would accept one, but a caller must not choose a program that runs as root.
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
    throw invalidRuntime(name, "type_url and config_path (an absolute path) must be given together");
  }
  // Allow only /etc. A shim's configuration names programs that run as root, so it must not be a file that a
  // workload has written.
  if (!path.startsWith("/etc/") || path.includes("/../")) {
    throw invalidRuntime(
      name,
      `config_path "${path.slice(0, 128)}" is not below /etc`,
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

/** What the installed version of gVisor (runsc) supports. */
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
    throw invalidRuntime(
      selection.name,
      "this runsc offers neither systrap nor ptrace; set the option platform",
    );
  }
  return { via: host.hasShim ? "own-shim" : "runc-shim", platform: chosen, network };
}
