import type { Architecture, SpecSeccomp, SpecSyscall } from "./seccomp.ts";

/**
 * Maximum size of a seccomp profile, in bytes. Docker's own profile has 16 KiB. A request beyond the limit
 * gets `invalid_argument`.
 */
export const MAX_SECCOMP_BYTES = 65_536;

/** Condition in the `includes` or `excludes` of a seccomp rule, in Docker's format. */
interface Condition {
  caps?: string[];
  /** Architectures in Go's notation, such as `amd64`. */
  arches?: string[];
  /** Minimum version of the kernel, such as `4.8`. */
  minKernel?: string;
}

/** Rule of a seccomp profile in Docker's format. */
interface Rule extends Omit<SpecSyscall, "names"> {
  names?: string[];
  name?: string;
  includes?: Condition;
  excludes?: Condition;
}

/** A seccomp profile in Docker's format, which extends the format of the OCI runtime spec. */
export interface SeccompProfile extends Partial<Omit<SpecSeccomp, "syscalls">> {
  defaultAction: string;
  archMap?: { architecture: string; subArchitectures?: string[] }[];
  syscalls?: Rule[];
}

const ACTIONS = ["KILL", "KILL_PROCESS", "KILL_THREAD", "TRAP", "ERRNO", "TRACE", "ALLOW", "LOG"]
  .map((name) => `SCMP_ACT_${name}`);
/** Names of the architectures in Go and in libseccomp. */
const ARCHITECTURES: Record<Architecture, { go: string; seccomp: string }> = {
  x86_64: { go: "amd64", seccomp: "SCMP_ARCH_X86_64" },
  aarch64: { go: "arm64", seccomp: "SCMP_ARCH_AARCH64" },
};

/** Parses the JSON of a seccomp profile. Throws an Error with the reason. */
export function parseSeccompProfile(text: string): SeccompProfile {
  if (new TextEncoder().encode(text).length > MAX_SECCOMP_BYTES) {
    throw new Error(`it has more than ${MAX_SECCOMP_BYTES} bytes`);
  }
  let profile: Partial<SeccompProfile> | null;
  try {
    profile = JSON.parse(text);
  } catch (error) {
    throw new Error("it is neither unconfined nor JSON", { cause: error });
  }
  if (!isAction(profile?.defaultAction)) throw new Error("its defaultAction is not a seccomp action");
  const rules = profile?.syscalls ?? [];
  if (!Array.isArray(rules)) throw new Error("its syscalls field is not a list");
  const wrong = rules.findIndex((rule) => !isAction(rule?.action) || !isStrings(namesOf(rule)));
  if (wrong >= 0) throw new Error(`its syscalls[${wrong}] has no names or no valid action`);
  return profile as SeccompProfile;
}

/**
 * Converts a seccomp profile from Docker's format to the format of the OCI runtime spec. Keeps only the rules
 * that apply to the container's capabilities and to this machine's architecture and kernel.
 */
export function seccompFilter(
  profile: SeccompProfile,
  machine: { architecture: Architecture; capabilities: readonly string[]; kernel: string },
): SpecSeccomp {
  const { go, seccomp } = ARCHITECTURES[machine.architecture];
  const matches = ({ caps, arches, minKernel }: Condition) => ({
    caps: caps?.every((name) => machine.capabilities.includes(name)),
    arches: arches?.includes(go),
    minKernel: minKernel === undefined ? undefined : isAtLeast(machine.kernel, minKernel),
  });
  const applies = ({ includes = {}, excludes = {} }: Rule) =>
    Object.values(matches(includes)).every((isMet) => isMet !== false) &&
    Object.values(matches(excludes)).every((isMet) => isMet !== true);
  const own = profile.archMap?.find(({ architecture }) => architecture === seccomp);
  return {
    defaultAction: profile.defaultAction,
    ...(profile.defaultErrnoRet !== undefined && { defaultErrnoRet: profile.defaultErrnoRet }),
    architectures: profile.architectures ?? [seccomp, ...own?.subArchitectures ?? []],
    syscalls: (profile.syscalls ?? []).filter(applies).map((rule) => ({
      names: namesOf(rule),
      action: rule.action,
      ...(rule.errnoRet !== undefined && { errnoRet: rule.errnoRet }),
      ...(rule.args?.length && { args: rule.args }),
    })),
  };
}

function namesOf({ names, name }: Rule): string[] {
  return names ?? (name === undefined ? [] : [name]);
}

function isAction(value: unknown): boolean {
  return typeof value === "string" && ACTIONS.includes(value);
}

function isStrings(values: unknown): boolean {
  return Array.isArray(values) && values.length > 0 && values.every((value) => typeof value === "string");
}

/** Reports whether a kernel version such as `6.1.0-9-amd64` is at least `minimum`. Compares only the major and minor version. */
function isAtLeast(version: string, minimum: string): boolean {
  const [a, b] = [version, minimum].map((text) => text.split(/[.-]/).map(Number));
  return a[0] !== b[0] ? a[0] > b[0] : a[1] >= (b[1] ?? 0);
}
