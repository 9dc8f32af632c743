import type { Finding } from "./finding.ts";
import { someOf } from "./snapshot.ts";

/**
 * Returns one finding for all nodes whose own flags differ from the cluster's settings. `differing` maps each
 * setting to the names of those nodes.
 */
export function settingFindings(differing: ReadonlyMap<string, readonly string[]>): Finding[] {
  if (differing.size === 0) return [];
  const flags = Array.from(differing, ([setting, nodes]) => `--${setting} on ${someOf(nodes)}`);
  return [{
    status: "warning",
    topic: "settings",
    subject: "cluster",
    text: `the nodes do not have the same settings, because flags on the nodes override them: ${
      flags.join("; ")
    }`,
    remedy:
      'set the value for all nodes with "hypercore settings set NAME VALUE". On each node with another value, ' +
      "remove the flag from /etc/default/hypercore, and restart the agent",
  }];
}
