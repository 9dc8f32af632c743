import type { NodesStateResponse } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { NameLabel } from "../../rpc/metrics.ts";
import type { Scope } from "../../rpc/scope.ts";
import { publishedDomains } from "../../spec/domain.ts";

/** Returns the series of a Prometheus text whose labels name something in the scope, with all comment lines. */
export function ownMetrics(
  text: string,
  { scope, listed }: { scope: Scope; listed: NodesStateResponse },
): string {
  const workloads = scope.list(listed).states.flatMap(({ workloads }) => workloads);
  const ids = new Set(workloads.map(({ id }) => id));
  const domains = new Set(
    workloads.flatMap(({ sourceRequest }) => sourceRequest ? publishedDomains(sourceRequest) : []),
  );
  const owns: Record<NameLabel, (name: string) => boolean> = {
    application: (name) => scope.covers(name),
    workload: (id) => ids.has(id),
    volume: (name) => scope.owns(name),
    pool: (name) => scope.covers(name),
    domain: (name) => domains.has(name),
  };
  const pattern = new RegExp(`[{,](${Object.keys(owns).join("|")})="([^"]*)"`);
  return text.split(/^/m).filter((line) => {
    const match = pattern.exec(line);
    return line.startsWith("#") || (match !== null && owns[match[1] as NameLabel](match[2]));
  }).join("");
}
