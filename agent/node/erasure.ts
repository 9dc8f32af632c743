import { searchPath } from "../../runtime/catalog/mod.ts";
import { eraseDatabase } from "../../runtime/containerd/erasure.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";
import { removeAll, syncDirectory } from "../../runtime/lib/files.ts";
import type { Log } from "../../runtime/lib/log.ts";
import { SESSIONS_FILE } from "../api/http/logins.ts";
import { API_KEY_FILE } from "../api/tls/own_certificate.ts";
import { SECRETS_FILE } from "../cluster/members/cluster_secrets.ts";
import { KEYRING_FILE } from "../cluster/members/gossip_keys.ts";
import { isMarkedAsRemoved } from "../cluster/members/removal_mark.ts";
import { CLUSTER_DIR } from "../cluster/mod.ts";
import type { AgentConfig } from "../config.ts";
import { lockAgent } from "./agent_lock.ts";
import { LABEL_KEY_FILE } from "./label_key.ts";

/** What a data directory has of the cluster's secrets: first the keys, and then the records. */
const ERASED = [SECRETS_FILE, KEYRING_FILE, API_KEY_FILE, LABEL_KEY_FILE, SESSIONS_FILE, CLUSTER_DIR];

/**
 * Deletes the cluster's keys and records from the data directory of a removed node. Does nothing without the
 * mark of `node remove`, which the node writes itself once its data has moved and another member has ended
 * its membership. A revoked or lost node has no mark. Idempotent, and never throws.
 */
export async function eraseIfRemoved(dataDir: string, log: Log): Promise<void> {
  if (!isMarkedAsRemoved(dataDir)) return;
  try {
    for (const name of ERASED) await removeAll(`${dataDir}/${name}`);
    await syncDirectory(dataDir);
    log.info("erased the cluster's secrets, because this node was removed");
  } catch (error) {
    log.error("cannot erase the cluster's secrets", { dataDir, reason: reasonOf(error) });
  }
}

/**
 * Deletes what containerd's database has of the variables of a removed node's workloads. The agent's runtime
 * must be closed, and its locks released. Does nothing without the mark of `node remove`. Idempotent, and never
 * throws.
 */
export async function eraseVariablesIfRemoved(config: AgentConfig, log: Log): Promise<void> {
  const { dataDir, stateDir, containerdSocket: socket, containerdNamespace: namespace } = config;
  if (!isMarkedAsRemoved(dataDir)) return;
  try {
    using _lock = await lockAgent(config);
    const path = searchPath(Deno.env.get("PATH")).join(":");
    const reason = await eraseDatabase({ dataDir, stateDir, socket, namespace, path, log });
    if (reason === undefined) return;
    log.warn("containerd's database may still hold secrets from variables", { socket, reason });
  } catch (error) {
    log.error("cannot erase containerd's database", { dataDir, reason: reasonOf(error) });
  }
}
