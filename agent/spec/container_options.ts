import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { signalNumber } from "../../runtime/container/signals.ts";
import type { ProcessOptions } from "../../runtime/engine.ts";
import { invalid } from "./invalid.ts";
import * as limits from "./limits.ts";

const ENV_KEY = /^[^\s=\p{Cc}]{1,256}$/u;
/** `user[:group]`, each by name or number. */
const USER = /^[^\s:\p{Cc}]{1,64}(:[^\s:\p{Cc}]{1,64})?$/u;

const utf8 = new TextEncoder();

/** Validates the settings of a workload's main process that override those of its image. */
export function parseProcess(
  { entrypoint, user, workingDir, init, stopSignal }: VmSpawnRequest,
): ProcessOptions {
  if (entrypoint.length > 1 && entrypoint[0] === "") {
    throw invalid("entrypoint", "", "its first text is the program");
  }
  if (user !== "" && !USER.test(user)) throw invalid("user", user, "it must be user or user:group");
  if (workingDir !== "" && !/^\/[^\p{Cc}]{0,4094}$/u.test(workingDir)) {
    throw invalid("working_dir", workingDir, "it must be an absolute path");
  }
  if (stopSignal !== "" && signalNumber(stopSignal) === undefined) {
    throw invalid("stop_signal", stopSignal, "it is no signal of Linux, such as SIGTERM");
  }
  return {
    ...(entrypoint.length > 0 && { entrypoint: parseArgs(entrypoint, "entrypoint") }),
    ...(user !== "" && { user }),
    ...(workingDir !== "" && { workingDir }),
    ...(stopSignal !== "" && { stopSignal }),
    hasInit: init,
  };
}

/** Validates the arguments of a command. `field` is the name of the request field, for error messages. */
export function parseArgs(args: readonly string[], field = "args"): string[] {
  if (args.length > limits.MAX_ARGS) {
    throw invalid(field, String(args.length), `at most ${limits.MAX_ARGS} arguments`);
  }
  let bytes = 0;
  for (const arg of args) {
    if (arg.includes("\0")) throw invalid(field, arg, "an argument holds a NUL");
    bytes += utf8.encode(arg).length + 1;
  }
  if (bytes > limits.MAX_ARGS_BYTES) {
    throw invalid(field, `${bytes} bytes`, `at most ${limits.MAX_ARGS_BYTES} bytes in all`);
  }
  return [...args];
}

/** Validates `KEY=value` entries. Errors contain the key and the position, never the value. */
export function parseEnv(env: readonly string[]): string[] {
  if (env.length > limits.MAX_ENV_ENTRIES) {
    throw invalid("env", String(env.length), `at most ${limits.MAX_ENV_ENTRIES} entries`);
  }
  const seen = new Set<string>();
  let total = 0;
  env.forEach((entry, index) => {
    const equals = entry.indexOf("=");
    // An entry without "=" may be a secret value whose key is missing, so the error does not contain it.
    if (equals < 0) throw invalid(`env[${index}]`, "…", "an entry is KEY=value, this one has no =");
    const key = entry.slice(0, equals);
    if (!ENV_KEY.test(key)) {
      throw invalid(
        `env[${index}]`,
        key,
        "a key is 1 to 256 characters without spaces and control characters",
      );
    }
    if (seen.has(key)) throw invalid(`env[${index}]`, key, "the key is listed twice");
    seen.add(key);
    if (entry.includes("\0")) throw invalid(`env[${index}]`, key, "its value holds a NUL");
    const bytes = utf8.encode(entry).length;
    if (bytes > limits.MAX_ENV_ENTRY_BYTES) {
      throw invalid(`env[${index}]`, key, `an entry has at most ${limits.MAX_ENV_ENTRY_BYTES} bytes`);
    }
    total += bytes;
  });
  if (total > limits.MAX_ENV_BYTES) {
    throw invalid("env", `${total} bytes`, `at most ${limits.MAX_ENV_BYTES} bytes in all`);
  }
  return [...env];
}
