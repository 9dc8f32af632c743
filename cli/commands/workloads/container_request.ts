import { UsageError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import type { SecurityOpt } from "../../parse/container_options.ts";
import { printable } from "../../output/printable.ts";
import { secretFields } from "../../parse/secrets.ts";
import { parseBytes, parseInteger } from "../../parse/values.ts";
import type { SpawnOptions } from "./spawn_options.ts";

/** Converts the options that `spawn` shares with `docker run` to fields of a spawn request. */
export function containerRequest(options: SpawnOptions) {
  return {
    ...secretFields(options.secret),
    entrypoint: options.entrypoint === undefined ? [] : [options.entrypoint],
    user: options.user ?? "",
    workingDir: options.workdir ?? "",
    init: options.init === true,
    stopSignal: options.stopSignal ?? "",
    stopGraceMs: options.stopTimeout,
    capAdd: [...(options.capAdd ?? [])],
    capDrop: [...(options.capDrop ?? [])],
    readOnly: options.readOnly === true,
    ulimits: [...(options.ulimit ?? [])],
    sysctls: Object.fromEntries(options.sysctl ?? []),
    hostname: options.hostname ?? "",
    extraHosts: [...(options.addHost ?? [])],
    devices: [...(options.device ?? [])],
    ...logLimits(options.logOpt),
    memoryReservationBytes: BigInt(options.memoryReservation ?? 0),
  };
}

/** Converts Docker's log options. `max-file` includes the current file, whereas `logMaxFiles` counts only rotated files. */
export function logLimits(
  given: readonly (readonly [string, string])[] = [],
): { logMaxBytes: number; logMaxFiles: number } {
  const { "max-size": size, "max-file": files = "1", ...others } = Object.fromEntries(given);
  const [unknown] = Object.keys(others);
  if (unknown !== undefined) {
    throw new UsageError(`--log-opt: "${printable(unknown)}" is neither max-size nor max-file`);
  }
  if (size === undefined) {
    if (given.length > 0) throw new UsageError("--log-opt: max-file needs max-size");
    return { logMaxBytes: 0, logMaxFiles: 0 };
  }
  try {
    return { logMaxBytes: parseBytes(size), logMaxFiles: parseInteger(files, 1, 1_000) - 1 };
  } catch (error) {
    throw new UsageError(`--log-opt: ${(error as Error).message}`, { cause: error });
  }
}

/**
 * Converts the values of `--security-opt` to fields of a spawn request. Reads the file of a seccomp profile. Throws
 * {@linkcode UsageError}.
 */
export function securityRequest(given: readonly SecurityOpt[] = [], io: Pick<Io, "readTextFile">) {
  const request = { newPrivileges: false, seccomp: "", apparmor: "" };
  for (const option of given) {
    if (option.kind === "no-new-privileges") request.newPrivileges = !option.value;
    else if (option.kind === "apparmor") request.apparmor = option.value;
    else request.seccomp = option.value === "unconfined" ? option.value : readProfile(option.value, io);
  }
  return request;
}

function readProfile(path: string, io: Pick<Io, "readTextFile">): string {
  try {
    return io.readTextFile(path);
  } catch (error) {
    throw new UsageError(`--security-opt: Cannot read "${path}": ${(error as Error).message}`, {
      cause: error,
    });
  }
}
