import { create } from "@bufbuild/protobuf";
import { HttpRouteSchema, type VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { AppRevision } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { serviceLabel } from "../../cluster/core/routing/service_plan.ts";
import type { ApplicationRules } from "../../cluster/routes/service_rules.ts";
import type { PathRule } from "../../proxy/rules/path_rule.ts";
import { publishedDomains } from "../../spec/domain.ts";
import { MAX_ROUTES } from "../../spec/limits.ts";
import { httpPortsOf, parseRoute, parseRouting } from "../../spec/routing.ts";

/**
 * Returns the HTTP routes of the given revisions of an application. The first revision is the one in force.
 * Invalid routes are reported to `onInvalid`.
 */
export function applicationRules(
  application: string,
  { revisions, onInvalid }: {
    revisions: readonly Pick<AppRevision, "services">[];
    onInvalid: (error: unknown) => void;
  },
): ApplicationRules {
  const byText = new Map<string, PathRule[] | undefined>();
  const sharedRulesOf = (template: VmSpawnRequest) => {
    const rules = rulesOf(template, onInvalid);
    const text = JSON.stringify(rules);
    return byText.getOrInsert(text, rules);
  };
  return {
    revisions: revisions.map(({ services }) => {
      const withUrl = services.map(({ service }) => service).filter(({ template }) =>
        sharedPortsOf(template).length > 0
      );
      return services.map(({ service, replicaIds }) => {
        const { name, template } = service;
        const isOnly = withUrl.length === 1 && withUrl[0] === service;
        return {
          id: `${application}/${name}`,
          aliases: [serviceLabel(application, name), ...isOnly ? [application] : []],
          domains: publishedDomains(template, onInvalid),
          rules: sharedRulesOf(template),
          hostPorts: sharedPortsOf(template),
          replicaIds,
          ...template.routing?.hasHostPort && { hasHostPort: true },
        };
      }).filter(({ rules, domains }) => rules !== undefined || domains.length > 0);
    }),
  };
}

/**
 * Parses the routes of a service. If any is invalid, which only a faulty node can cause, returns rules that
 * reject requests to all of the service's paths, so that no other service receives those requests.
 */
function rulesOf(template: VmSpawnRequest, onInvalid: (error: unknown) => void): PathRule[] | undefined {
  try {
    return parseRouting(template, { isService: true });
  } catch (error) {
    onInvalid(error);
    return template.routing!.routes.slice(0, MAX_ROUTES).flatMap(({ domain, path, match }) => {
      try {
        return parseRoute(create(HttpRouteSchema, { domain, path, match, isRefused: true }));
      } catch {
        return []; // no request can match an invalid host or path, so no rule is needed
      }
    });
  }
}

function sharedPortsOf(template: VmSpawnRequest): number[] {
  return Object.keys(httpPortsOf(template)).map(Number).filter((port) => !template.ownPorts.includes(port));
}
