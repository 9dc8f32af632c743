import { printable } from "../output/printable.ts";

/** Parsed value of `--security-opt`. */
export type SecurityOpt =
  | { kind: "no-new-privileges"; value: boolean }
  /** `unconfined`, or the path of a profile. */
  | { kind: "seccomp"; value: string }
  /** `unconfined`, or the name of a profile. */
  | { kind: "apparmor"; value: string };

/** Parses a value of `--security-opt` as Docker does: `KEY=VALUE` or `KEY:VALUE`. */
export function parseSecurityOpt(text: string): SecurityOpt {
  const [, kind = "", value = ""] = /^([a-z-]+)(?:[=:](.+))?$/.exec(text) ?? [];
  if (kind === "no-new-privileges" && ["", "true", "false"].includes(value)) {
    return { kind, value: value !== "false" };
  }
  if ((kind === "seccomp" || kind === "apparmor") && value !== "") return { kind, value };
  throw new Error(
    `"${
      printable(text)
    }" is none of no-new-privileges=true|false, seccomp=unconfined|FILE, apparmor=unconfined|PROFILE`,
  );
}

/** Parses a value of `--ulimit` as Docker does: `NAME=SOFT[:HARD]`, where -1 or `unlimited` means no limit. */
export function parseUlimit(text: string): { name: string; soft: bigint; hard: bigint } {
  const [, name, soft, hard = soft] =
    /^([a-z]+)=(-1|unlimited|\d{1,18})(?::(-1|unlimited|\d{1,18}))?$/.exec(text) ??
      [];
  if (name === undefined) throw new Error(`"${printable(text)}" is not NAME=SOFT or NAME=SOFT:HARD`);
  const limit = (value: string) => BigInt(value === "unlimited" ? -1 : value);
  return { name, soft: limit(soft), hard: limit(hard) };
}
