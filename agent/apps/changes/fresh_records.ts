import { AbortScope } from "../../../runtime/lib/async.ts";
import { isMajority } from "../../cluster/core/rank.ts";
import type { AppChangesOptions } from "./types.ts";

/** Timeout for fetching the records of another node, in milliseconds. */
const FETCH_MS = 10_000;

/**
 * Fetches the records of all live nodes. Returns false if the nodes that did not respond are a majority, which
 * may have continued a rollout without this node.
 */
export async function refreshRecords(
  { core, recordSync }: Pick<AppChangesOptions, "core" | "recordSync">,
  signal?: AbortSignal,
): Promise<boolean> {
  const others = core.nodes().filter(({ isSelf, life, kind }) =>
    !isSelf && life === "live" && kind === "hypercore"
  );
  using deadline = new AbortScope(signal === undefined ? [] : [signal], { timeoutMs: FETCH_MS });
  const results = await Promise.allSettled(others.map(({ id }) => recordSync.fetch(id, deadline.signal)));
  const reached = 1 + results.filter(({ status }) => status === "fulfilled").length;
  const { known } = core.headcount;
  return !isMajority({ alive: known - reached, known });
}
