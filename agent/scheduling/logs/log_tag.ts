/**
 * A node publishes whose logs it has in the tag {@linkcode TAG.logs} of its state. So a call asks only those nodes, and knows whether a
 * dead node matters. The tag consists of short hashes; a collision only causes a needless call.
 */

import type { ContainerLog } from "../../../runtime/engine.ts";
import { applicationOf } from "../../../runtime/io/log_owner.ts";
import { TAG } from "../../cluster/state/core/tags.ts";

/** Maximum number of hashes in the tag, which is part of each update of the state. A node with more is asked by every call. */
export const MAX_LOG_KEYS = 64;

const ANY = "*";
const HASH_LENGTH = 3;

export interface LogTagOptions {
  /** Reports whether a workload was stopped for good. Its log is then found by `LogSearch`. */
  isStopped(id: string): boolean;
  /** Reports whether an application was made of this workload, whose name it has. */
  isAdopted(workload: { id: string; name: string }): boolean;
}

/** Returns the tag for a node's logs. It has the names of applications, and the ids of other workloads that have left the node. */
export function logTag(logs: Iterable<ContainerLog>, options: LogTagOptions): Record<string, string> {
  const keys = new Set<string>();
  for (const log of logs) {
    const application = applicationOf(log) ?? (options.isAdopted(log) ? log.name : undefined);
    if (application !== undefined) keys.add(application);
    else if (log.removedMs !== undefined && !options.isStopped(log.id)) keys.add(log.id);
    if (keys.size > MAX_LOG_KEYS) return { [TAG.logs]: ANY };
  }
  // The prefix keeps the tag from being empty.
  return { [TAG.logs]: `=${Array.from(keys, hashOf).sort().join("")}` };
}

/** Reports whether a node with this value of the tag may have logs of any of these applications or workload ids. */
export function mayHaveLogs(tag: string, keys: readonly string[]): boolean {
  const hashes: string[] = tag.slice(1).match(new RegExp(`.{${HASH_LENGTH}}`, "g")) ?? [];
  return !tag.startsWith("=") || keys.some((key) => hashes.includes(hashOf(key)));
}

/** FNV-1a with 32 bits, as digits to the base 36. */
function hashOf(key: string): string {
  let hash = 0x811c9dc5;
  for (let at = 0; at < key.length; at++) hash = Math.imul(hash ^ key.charCodeAt(at), 0x01000193);
  return ((hash >>> 0) % 36 ** HASH_LENGTH).toString(36).padStart(HASH_LENGTH, "0");
}
