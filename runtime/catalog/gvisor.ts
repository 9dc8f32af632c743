import type { RuntimeSelection } from "./types.ts";
import { checkOptions, invalidRuntime } from "./plans.ts";

/**
 * gVisor's platforms (mechanisms that intercept system calls) in order of preference. kvm is used only on request, because not
 * every CPU supports it.
 */
export const GVISOR_PLATFORMS = ["systrap", "ptrace", "kvm"] as const;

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
 * import { parsePlatforms } from "./gvisor.ts";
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
export function planGvisor(selection: RuntimeSelection, facts: GvisorHost): GvisorPlan {
  checkOptions(selection, ["platform", "network"]);
  const { platform, network = "host" } = selection.options;
  if (!["host", "sandbox", "none"].includes(network)) {
    throw invalidRuntime(selection.name, `network "${network.slice(0, 64)}" is not host, sandbox or none`);
  }
  if (platform !== undefined && !facts.platforms.includes(platform)) {
    const known = facts.platforms.join(", ") || "none";
    throw invalidRuntime(
      selection.name,
      `this runsc has no platform "${platform.slice(0, 64)}"; it has ${known}`,
    );
  }
  const chosen = platform ?? facts.platforms.find((known) => known !== "kvm");
  if (chosen === undefined) {
    throw invalidRuntime(selection.name, "this runsc names no platform that works everywhere");
  }
  return { via: facts.hasShim ? "own-shim" : "runc-shim", platform: chosen, network };
}
