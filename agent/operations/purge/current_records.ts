import { AbortScope } from "../../../runtime/lib/async.ts";
import type { RecordSync } from "../../cluster/records/record_sync.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { minorityReason } from "../../cluster/core/rank.ts";
import type { ClusterConfig } from "../../config.ts";
import { cannot } from "../../../runtime/lib/errors.ts";

/** Timeout for fetching the latest records from all live members before a purge, in milliseconds. */
const FETCH_MS = 15_000;

export interface RecordSources {
  config: Pick<ClusterConfig, "quorum">;
  core: Pick<ClusterCore, "nodes" | "hasMajority" | "headcount">;
  recordSync: Pick<RecordSync, "fetch">;
}

/**
 * Fetches the latest records from all live members. With outdated records, a purge could delete data that
 * another application has just started to use. Throws `unavailable` without a majority, or if a member does
 * not respond, for example at the start of a partition.
 */
export async function fetchCurrentRecords(
  action: string,
  { config, core, recordSync, signal }: RecordSources & { signal: AbortSignal },
): Promise<void> {
  const refuse = (reason: string, remedy: string) =>
    cannot(action, "unavailable", `${reason}, so this node cannot tell who else uses the data; ${remedy}`);
  if (config.quorum !== "any" && !core.hasMajority) {
    throw refuse(
      minorityReason(core.headcount),
      "try again when a majority of the nodes is back",
    );
  }
  using deadline = new AbortScope([signal], { timeoutMs: FETCH_MS });
  const peers = core.nodes().filter(({ life, isSelf }) => life === "live" && !isSelf);
  const results = await Promise.allSettled(peers.map(({ id }) => recordSync.fetch(id, deadline.signal)));
  const silent = peers.find((_, at) => results[at].status === "rejected");
  if (silent !== undefined) throw refuse(`node "${silent.name}" does not respond`, "try again in a minute");
}
