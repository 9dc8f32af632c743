import { canonicalJson, type CanonicalValue } from "../../runtime/lib/json.ts";
import type { WorkloadSpec } from "../spec/mod.ts";
import { hashOf } from "./entry.ts";

/** Maximum length of a list's canonical JSON in {@linkcode specObject}; longer lists are replaced by their hash. */
export const MAX_LIST_LENGTH = 8_192;

/**
 * Converts a spawn request to its representation in proof logs. Possible secrets are omitted: only the names of environment
 * variables and the number of arguments are included. Omitted values are not hashed either, because a short secret can be
 * brute-forced from its hash.
 */
export function specObject(spec: WorkloadSpec): Record<string, CanonicalValue> {
  return {
    args: spec.args.length,
    env_keys: whole(spec.env.map((entry) => entry.split("=", 1)[0]).sort()),
    image: spec.image,
    labels: whole({ ...spec.labels }),
    memory_bytes: spec.memoryBytes,
    milli_cpus: spec.milliCpus,
    name: spec.name ?? "",
    pids_limit: spec.pidsLimit,
    ports: spec.ports.map(({ hostPort, containerPort, isHttp2 }) =>
      `${hostPort}:${containerPort}${isHttp2 ? "/h2c" : ""}`
    ),
    restart: { ...spec.restart },
    runtime: { name: spec.runtime.name, options: { ...spec.runtime.options } },
    shm_bytes: spec.shmBytes,
    stdin: spec.stdin,
    tty: spec.tty,
  };
}

/** Returns the value, or its hash if its canonical JSON is longer than {@linkcode MAX_LIST_LENGTH}. */
function whole(value: CanonicalValue): CanonicalValue {
  return canonicalJson(value).length <= MAX_LIST_LENGTH ? value : { sha256: hashOf(value) };
}
