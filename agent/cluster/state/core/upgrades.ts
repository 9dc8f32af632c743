import { RuntimeError } from "../../../../runtime/lib/errors.ts";
import type { ClusterCore } from "./cluster_core.ts";
import { FEATURE_LEVEL, TAG } from "./tags.ts";

/**
 * Throws `precondition` if a member runs release 0.4.0, which would ignore or reject `feature`. A member that
 * is down or whose agent is stopped counts with the release that it last announced. `action` and `feature`
 * are for the message, such as `deploy "shop"` and `"docker-socket"`.
 */
export function requireUpgraded(
  core: Pick<ClusterCore, "nodes" | "isMember">,
  { action, feature }: { action: string; feature: string },
): void {
  const outdated = core.nodes().filter(({ id, isSelf, kind, life, header }) =>
    !isSelf && kind === "hypercore" && (life !== "left" || core.isMember(id)) && header !== undefined &&
    Number(header.tags[TAG.featureLevel] ?? 0) < FEATURE_LEVEL
  );
  if (outdated.length === 0) return;
  throw new RuntimeError(
    "precondition",
    `Cannot ${action}: ${feature} needs a newer release of Hypercore on every node; first upgrade ` +
      outdated.map(({ name }) => name).sort().join(", "),
  );
}
