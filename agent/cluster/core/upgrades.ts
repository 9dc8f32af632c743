import { cannot } from "../../../runtime/lib/errors.ts";
import type { ClusterCore } from "./cluster_core.ts";
import type { NodeSummary } from "./reads.ts";
import { TAG } from "./tags.ts";

/** The feature level from which a controller counts databases as data, and applies `start-first` to volumes. */
export const UPDATE_ORDER_LEVEL = 3;
/** The feature level from which a node holds, and votes on, the leases of single workers. */
export const WORKER_LEASES_LEVEL = 3;
/** The feature level from which a restart gives a replica the current copies of its project's files. */
export const RESTART_EDITS_LEVEL = 3;
/** The feature level from which a node keeps existing URLs private when the cluster gets a base URL. */
export const PRIVATE_URLS_LEVEL = 3;
/** The feature level from which a node enforces the record of a scope's rules. */
export const SCOPE_RULES_LEVEL = 3;
/** The feature level from which a node fills pools, and knows the scope of their members. */
export const POOLS_LEVEL = 3;
/** The feature level from which a node restores a volume from the backups of other volumes. */
export const COPIED_DATA_LEVEL = 3;
/** The feature level from which a node logs failed and slow requests. */
export const REQUEST_LOG_LEVEL = 3;

/** Returns the feature level that a node announces in its tags; 0 for release 0.4.0. */
export function featureLevelOf(tags: Readonly<Record<string, string>>): number {
  return Number(tags[TAG.featureLevel] ?? 0);
}

/**
 * Returns the other members whose feature level is below `level`. A member that is down or whose agent is
 * stopped counts with the release that it last announced.
 */
export function membersBelow(core: Pick<ClusterCore, "nodes" | "isMember">, level: number): NodeSummary[] {
  return core.nodes().filter(({ id, isSelf, kind, life, header }) =>
    !isSelf && kind === "hypercore" && (life !== "left" || core.isMember(id)) && header !== undefined &&
    featureLevelOf(header.tags) < level
  );
}

/**
 * Throws `precondition` if a member is below the feature `level`, and so would ignore or reject `feature`.
 * `action` and `feature` are for the message, such as `recover` and `this backup`.
 */
export function requireUpgraded(
  core: Pick<ClusterCore, "nodes" | "isMember">,
  { action, feature, level }: { action: string; feature: string; level: number },
): void {
  const outdated = membersBelow(core, level);
  if (outdated.length === 0) return;
  const reason = `${feature} needs a newer release of Hypercore on every node; first upgrade ` +
    outdated.map(({ name }) => name).sort().join(", ");
  throw cannot(action, "precondition", reason);
}
