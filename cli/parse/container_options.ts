/** Parses the options of containers that flags and Compose files share: logs, security and ulimits. */

import { parseJsonFile } from "../../runtime/lib/text_files/json.ts";
import { UsageError } from "../exit.ts";
import type { Io } from "../io.ts";
import { printable } from "../output/mod.ts";
import { parseBytes, parseInteger } from "./values.ts";

/** Converts Docker's log options. `max-file` includes the current file, whereas `logMaxFiles` counts only rotated files. */
export function logLimits(
  given: readonly (readonly [string, string])[] = [],
): { logMaxBytes: number; logMaxFiles: number } {
  const { "max-size": size, "max-file": files = "1", ...others } = Object.fromEntries(given);
  const subject = "--log-opt";
  const [unknown] = Object.keys(others);
  if (unknown !== undefined) {
    throw new UsageError(`"${printable(unknown)}" is neither max-size nor max-file`, { subject });
  }
  if (size === undefined) {
    if (given.length > 0) throw new UsageError("max-file needs max-size", { subject });
    return { logMaxBytes: 0, logMaxFiles: 0 };
  }
  try {
    return { logMaxBytes: parseBytes(size), logMaxFiles: parseInteger(files, 1, 1_000) - 1 };
  } catch (error) {
    throw new UsageError((error as Error).message, { subject, cause: error });
  }
}

/**
 * Converts the values of `--security-opt` to fields of a spawn request. Reads the file of a seccomp profile. Throws
 * {@linkcode UsageError}.
 */
export function securityRequest(given: readonly SecurityOpt[] = [], io: Pick<Io, "readTextFile">) {
  const request = { newPrivileges: false, seccomp: "", apparmor: "", unconfinedPaths: false };
  for (const option of given) {
    if (option.kind === "no-new-privileges") request.newPrivileges = !option.value;
    else if (option.kind === "systempaths") request.unconfinedPaths = true;
    else if (option.kind === "apparmor") request.apparmor = option.value;
    else request.seccomp = option.value === "unconfined" ? option.value : readProfile(option.value, io);
  }
  return request;
}

function readProfile(path: string, io: Pick<Io, "readTextFile">): string {
  try {
    const text = io.readTextFile(path);
    parseJsonFile(text); // The agent checks the content, but cannot name the file.
    return text;
  } catch (error) {
    throw new UsageError(`Cannot read "${path}": ${(error as Error).message}`, {
      subject: "--security-opt",
      cause: error,
    });
  }
}

/** Parsed value of `--security-opt`. */
export type SecurityOpt =
  | { kind: "no-new-privileges"; value: boolean }
  | { kind: "systempaths"; value: "unconfined" }
  /** `value` is `unconfined`, or the path of a seccomp profile. */
  | { kind: "seccomp"; value: string }
  /** The value is `unconfined`, or the name of an AppArmor profile. */
  | { kind: "apparmor"; value: string };

/** Parses a value of `--security-opt` as Docker does: `KEY=VALUE` or `KEY:VALUE`. */
export function parseSecurityOpt(text: string): SecurityOpt {
  const [, kind = "", value = ""] = /^([a-z-]+)(?:[=:](.+))?$/.exec(text) ?? [];
  if (kind === "no-new-privileges" && ["", "true", "false"].includes(value)) {
    return { kind, value: value !== "false" };
  }
  if (kind === "systempaths" && value === "unconfined") return { kind, value };
  if ((kind === "seccomp" || kind === "apparmor") && value !== "") return { kind, value };
  throw new Error(
    `"${
      printable(text)
    }" is not one of no-new-privileges=true|false, seccomp=unconfined|FILE, apparmor=unconfined|PROFILE, systempaths=unconfined`,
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
