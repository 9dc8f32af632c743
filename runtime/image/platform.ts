import { readFileSync } from "node:fs";

/** Platform of a machine or an image, in the terms of the OCI image spec. */
export interface Platform {
  os: string;
  architecture: string;
  /** For amd64 the microarchitecture level, `v2` to `v4`; for arm the architecture version, such as `v7`. */
  variant?: string;
}

/**
 * Maps non-standard architecture names, which some image builders use, to the names in the OCI specification.
 */
const ARCHITECTURES: Readonly<Record<string, string>> = {
  "x86_64": "amd64",
  "x86-64": "amd64",
  "aarch64": "arm64",
};

/**
 * CPU flags that each x86-64 level adds to the previous one, in the kernel's notation (psABI,
 * "Micro-Architecture Levels").
 */
const LEVELS: readonly (readonly string[])[] = [
  ["cx16", "lahf_lm", "popcnt", "pni", "sse4_1", "sse4_2", "ssse3"],
  ["abm", "avx", "avx2", "bmi1", "bmi2", "f16c", "fma", "movbe", "xsave"],
  ["avx512bw", "avx512cd", "avx512dq", "avx512f", "avx512vl"],
];

/** This machine's CPU architecture, as written in image configurations. */
export const HOST_ARCHITECTURE = Deno.build.arch === "aarch64" ? "arm64" : "amd64";

/** Returns this machine's platform, including the CPU's variant, such as `v3`. */
export function hostPlatform(): Platform {
  const platform = { os: "linux", architecture: HOST_ARCHITECTURE };
  if (HOST_ARCHITECTURE === "arm64") return { ...platform, variant: "v8" };
  const flags = /^flags\s*:(.*)$/m.exec(readFileSync("/proc/cpuinfo", "utf8"))?.[1] ?? "";
  const level = cpuLevel(flags.split(" "));
  return level > 1 ? { ...platform, variant: `v${level}` } : platform;
}

/** Returns the x86-64 level, 1 to 4, for flags of /proc/cpuinfo. */
export function cpuLevel(flags: readonly string[]): number {
  const missing = LEVELS.findIndex((added) => !added.every((flag) => flags.includes(flag)));
  return missing < 0 ? LEVELS.length + 1 : missing + 1;
}

/** Formats a platform, such as `linux/arm64/v8`. */
export function platformName(platform: Platform): string {
  return [platform.os, platform.architecture, platform.variant].filter(Boolean).join("/");
}

/**
 * Rates how well the machine `host` can run an image for the platform `offered`. Higher is better. Returns undefined if the machine
 * cannot run the image. As in other engines, images for the architecture's baseline rank first, then those for higher x86-64 levels
 * in descending order.
 */
export function suitability(offered: Platform, host: Platform): number | undefined {
  const architecture = architectureOf(offered);
  if (offered.os.toLowerCase() !== host.os || architecture !== architectureOf(host)) return undefined;
  const basic = architecture === "amd64" ? 1 : architecture === "arm64" ? 8 : 0;
  const [wanted, present] = [offered, host].map(({ variant }) => versionOf(variant) ?? basic);
  if (wanted === basic) return Infinity;
  if (architecture !== "amd64") return wanted === present ? 1 : undefined;
  return wanted <= present ? wanted : undefined;
}

/** Reports whether two platforms have the same CPU architecture, regardless of their variants. */
export function isSameArchitecture(a: Platform, b: Platform): boolean {
  return architectureOf(a) === architectureOf(b);
}

function architectureOf({ architecture }: Platform): string {
  const name = architecture.toLowerCase();
  return ARCHITECTURES[name] ?? name;
}

/**
 * Parses the version in a variant such as `v3` or `3`. Returns undefined if the variant is absent, and
 * Infinity if it is malformed, so that it matches no machine.
 */
function versionOf(variant: string | undefined): number | undefined {
  if (variant === undefined || variant === "") return undefined;
  return Number(/^v?(\d+)$/.exec(variant.toLowerCase())?.[1] ?? Infinity);
}
