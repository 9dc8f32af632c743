import { isNearlyUsedUp } from "../../../spec/limits.ts";
import type { Finding } from "./finding.ts";
import type { NodeInfo } from "./snapshot.ts";

/** Warns of what is nearly used up on these nodes. A limit of the cluster appears once, with the highest use that a node reports. */
export function limitFindings(nodes: readonly Pick<NodeInfo, "name" | "probe">[]): Finding[] {
  const uses = nodes.flatMap(({ name, probe }) =>
    (probe?.limits ?? []).filter(isNearlyUsedUp).map((use) => ({
      ...use,
      subject: use.isOfCluster ? "cluster" : name,
    }))
  );
  const byLimit = Map.groupBy(uses, ({ subject, name }) => `${subject}/${name}`);
  return Array.from(byLimit.values(), (reports) => {
    const { subject, name, used, max, remedy } = reports.reduce((a, b) => b.used > a.used ? b : a);
    const share = max > 0 ? ` (${Math.floor(100 * used / max)} %)` : "";
    const text = `${used} of its ${max} ${name} are in use${share}`;
    return { status: "warning", topic: "limit", subject, aspect: name, text, remedy };
  });
}
