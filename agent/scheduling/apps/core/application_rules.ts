import type { AppRevision } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { ApplicationRules } from "../../../cluster/state/service_rules.ts";
import type { PathRule } from "../../../proxy/rules/path_rule.ts";
import { parseRouting } from "../../../spec/routing.ts";

/** Returns the rules of an application's services. Invalid ones, which only a faulty node stores, lead nowhere. */
export function applicationRules(
  { desired, serving }: { desired?: Pick<AppRevision, "services">; serving?: Pick<AppRevision, "services"> },
): ApplicationRules {
  const ofReplicas = new Map<string, readonly PathRule[]>(),
    ofServices = new Map<string, readonly PathRule[]>();
  const byText = new Map<string, readonly PathRule[]>();
  for (const revision of [desired, serving]) {
    for (const { service, replicaIds } of revision?.services ?? []) {
      let parsed: PathRule[] | undefined;
      try {
        parsed = parseRouting(service!.template!, { isService: true });
      } catch {
        parsed = [];
      }
      if (parsed === undefined) continue;
      const text = JSON.stringify(parsed), rules = byText.get(text) ?? parsed;
      byText.set(text, rules);
      for (const id of replicaIds) ofReplicas.set(id, rules);
      if (revision === serving) ofServices.set(service!.name, rules);
    }
  }
  return { ofReplicas, ofServices };
}
