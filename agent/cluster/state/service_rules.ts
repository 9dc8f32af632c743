import type { Service } from "../../proxy/mod.ts";
import type { PathRule } from "../../proxy/rules/path_rule.ts";
import type { PlannedService } from "./core/service_plan.ts";

/** The rules of an application's services. They are only in its sealed revisions, because they contain hashes of passwords. */
export interface ApplicationRules {
  /** Rules by workload id, for the desired and the serving revision. Equal rules are the same object. */
  ofReplicas: ReadonlyMap<string, readonly PathRule[]>;
  /** Rules of the serving revision, by service. */
  ofServices: ReadonlyMap<string, readonly PathRule[]>;
  /** Set while one of these revisions cannot be read. The rules may then change without notice. */
  isIncomplete?: boolean;
}

/** Source of the rules of applications. Implemented by `AppStore`. */
export interface StoredRules {
  rulesOf(application: string): ApplicationRules;
}

/**
 * Returns a service with its rules, if it has any. While its replicas differ, as in an update or a rollback, the newest rules apply, and
 * replicas with other rules get no requests. Replicas without rules serve behind them. A replica whose rules this node has not received
 * gets no requests.
 */
export function withRules(planned: PlannedService, { ofReplicas, ofServices }: ApplicationRules): Service {
  const { ruledIds = [], ...service } = planned;
  const serving = ofServices.get(service.id.split("/")[1]);
  if (ruledIds.length === 0 && serving === undefined) return service;
  const rules = ruledIds.map((id) => ofReplicas.get(id)).find((each) => each !== undefined) ?? serving ?? [];
  return {
    ...service,
    rules,
    domains: [...new Set(rules.map(({ domain }) => domain))].filter((domain) => domain !== ""),
    replicas: service.replicas.filter(({ id }) => !ruledIds.includes(id) || ofReplicas.get(id) === rules),
  };
}
