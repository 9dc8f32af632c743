import { HOST_ARCHITECTURE } from "../../../runtime/image/platform.ts";
import { reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import type { NodeSummary } from "../../cluster/core/reads.ts";
import { TAG } from "../../cluster/core/tags.ts";
import { brokenConstraint, type Constraint, parseConstraints } from "../../cluster/state/constraints.ts";

/**
 * Returns the platform for which to build a service: that of a live node that meets its constraints. Among several,
 * prefers the client's, which needs no emulation, and then that of the most nodes. Throws `invalid`.
 */
export function buildPlatform(
  nodes: readonly Pick<NodeSummary, "id" | "name" | "life" | "member" | "header">[],
  { constraints, clientArchitecture }: { constraints: readonly string[]; clientArchitecture: string },
): string {
  const parsed = parse(constraints);
  const architectures = nodes.flatMap(({ id, name, life, member, header }) => {
    const tags = { ...member?.tags, ...header?.tags };
    const isEligible = life === "live" && brokenConstraint(parsed, { id, name, tags }) === undefined;
    return isEligible ? tags[TAG.arch] ?? [] : [];
  });
  if (architectures.includes(clientArchitecture)) return `linux/${clientArchitecture}`;
  const groups = [...Map.groupBy(architectures.sort(), (name) => name).values()];
  return `linux/${groups.sort((a, b) => b.length - a.length).at(0)?.[0] ?? HOST_ARCHITECTURE}`;
}

function parse(constraints: readonly string[]): Constraint[] {
  try {
    return parseConstraints(constraints);
  } catch (cause) {
    throw new RuntimeError("invalid", reasonOf(cause), { cause });
  }
}
