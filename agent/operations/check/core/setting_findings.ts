import type { AppState } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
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

/** Returns a note for each application with private URLs. */
export function privateUrlFindings(applications: readonly AppState[]): Finding[] {
  return applications.flatMap(({ name: subject, services }): Finding[] => {
    const names = services.filter(({ hasPrivateUrl, replicas }) => hasPrivateUrl && replicas > 0).map((
      { name },
    ) => name);
    if (names.length === 0) return [];
    const text =
      `the URL of ${names.join(" and of ")} answers only clients on a node or in a private network. ` +
      "To serve the internet, give the service a domain or a host port; if the cluster has the setting " +
      `cluster-base-url, "x-hypercore: {public: true}" in the port's long syntax is enough`;
    return [{ status: "ok", isNote: true, topic: "url", subject, text, remedy: "" }];
  });
}
