/**
 * Each node publishes which applications and workloads it has logs of, in the tag {@linkcode TAG.logs} of its
 * state. A call then asks only the relevant nodes, and knows whether a dead node's logs are missing. The tag
 * consists of short hashes. A collision only causes an unnecessary call.
 */

import { applicationOf } from "../../../runtime/contract/logs.ts";
import type { ContainerEngine, ContainerLog } from "../../../runtime/engine.ts";
import type { AppStore } from "../../apps/store/app_store.ts";
import { TAG } from "../../cluster/core/tags.ts";

/**
 * Maximum number of hashes in the tag with which a node advertises whose logs it has. The tag is sent with
 * every state update. A node that would need more hashes is asked by every log call.
 */
export const MAX_LOG_KEYS = 64;

const ANY = "*";
const HASH_LENGTH = 3;

export interface LogTagOptions {
  /**
   * Returns whether a workload was stopped permanently. Nodes do not advertise the logs of such workloads, so
   * `LogSearch` has to ask all nodes for them.
   */
  isStopped(id: string): boolean;
  /** Returns whether this workload was converted to an application of the same name. */
  isAdopted(workload: { id: string; name: string }): boolean;
}

/** Returns this node's {@linkcode logTag}. */
export function ownLogTag({ engine, core, apps }: {
  engine: Pick<ContainerEngine, "listLogs">;
  core: Pick<LogTagOptions, "isStopped">;
  apps: Pick<AppStore, "names" | "adopted">;
}): Record<string, string> {
  return logTag(engine.listLogs(), {
    isStopped: (id) => core.isStopped(id),
    // Check `apps.names` before calling `apps.adopted`, which is much slower. This callback runs for
    // every retained log whenever the node's state changes.
    isAdopted: (workload) => apps.names.has(workload.name) && apps.adopted(workload) !== undefined,
  });
}

/**
 * Returns the tag with which a node tells the others whose logs it stores. The tag contains hashes of
 * application names, and hashes of the ids of standalone workloads that no longer run on the node.
 */
export function logTag(logs: Iterable<ContainerLog>, options: LogTagOptions): Record<string, string> {
  const keys = new Set<string>();
  for (const log of logs) {
    const application = applicationOf(log) ?? (options.isAdopted(log) ? log.name : undefined);
    if (application !== undefined) keys.add(application);
    else if (log.removedMs !== undefined && !options.isStopped(log.id)) keys.add(log.id);
    if (keys.size > MAX_LOG_KEYS) return { [TAG.logs]: ANY };
  }
  // Return the node tag that lists a hash for each application or workload whose logs this node has. The
  // prefix "=" keeps the tag from being empty if there are none.
  return { [TAG.logs]: `=${Array.from(keys, hashOf).sort().join("")}` };
}

/**
 * Returns whether a node may have logs of any of the applications or workload ids in `keys`. `tag` is the
 * node's published list of hashes of the applications and workloads whose logs it has.
 */
export function mayHaveLogs(tag: string, keys: readonly string[]): boolean {
  const hashes: string[] = tag.slice(1).match(new RegExp(`.{${HASH_LENGTH}}`, "g")) ?? [];
  return !tag.startsWith("=") || keys.some((key) => hashes.includes(hashOf(key)));
}

/** Returns a short base-36 hash of `key`, using 32-bit FNV-1a. */
function hashOf(key: string): string {
  let hash = 0x811c9dc5;
  for (let at = 0; at < key.length; at++) hash = Math.imul(hash ^ key.charCodeAt(at), 0x01000193);
  return ((hash >>> 0) % 36 ** HASH_LENGTH).toString(36).padStart(HASH_LENGTH, "0");
}
