import type { ServiceImpl } from "@connectrpc/connect";
import type { CheckResponse, LossService } from "../../../proto/gen/hypercore/v1/loss_pb.ts";
import { scopeOf } from "../../rpc/principal.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { ownApplication, type Scope } from "../../rpc/scope.ts";
import type { ClusterCheck, Report } from "./cluster_check.ts";
import { downNodes } from "./core/outage.ts";
import { rebootState } from "./core/reboot_state.ts";
import type { FindingList } from "./list/finding_list.ts";
import type { ReportFilter } from "./list/own_findings.ts";
import type { Snapshots } from "./snapshots.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";

/** The methods of `LossService` that only read the cluster's health. */
export type CheckMethods = Omit<ServiceImpl<typeof LossService>, "planLoss" | "declareLost">;

/** Returns the API methods for `hypercore check` and the dashboard. */
export function checkMethods(
  { check, list, snapshots, core }: {
    core: Pick<ClusterCore, "list">;
    check: ClusterCheck;
    list: FindingList;
    snapshots: Snapshots;
  },
): CheckMethods {
  return {
    async check({ application, triesContainers }, { signal }) {
      const report =
        await (application === "" ? check.all(signal, { triesContainers }) : check.of(application, signal));
      return responseOf(report);
    },
    async listFindings({ application }, context) {
      const interest = reportFilterOf(application, { scope: scopeOf(context), core });
      return responseOf(await list.present(interest, context.signal));
    },
    listForecasts: async (_request, { signal }) => responseOf({ findings: await list.forecasts(signal) }),
    getOutage: () => ({ nodes: downNodes(snapshots.take()) }),
    getRebootState: () => rebootState(snapshots.take()),
  };
}

/**
 * Redacts a check's response for a scoped token. The token may learn that a firewall blocks traffic, but not
 * the firewall's rules.
 */
export function withoutRules(response: CheckResponse): CheckResponse {
  const hidden = {
    text: "its firewall drops packets that workloads need",
    remedy: `ask an operator to run "hypercore check"`,
    commands: [],
  };
  const findings = response.findings.map((each) => each.topic === "firewall" ? { ...each, ...hidden } : each);
  return { ...response, findings };
}

function responseOf({ findings, ...answers }: Partial<Report> & Pick<Report, "findings">) {
  return {
    ...answers,
    findings: findings.map((each) => ({ ...each, maxLossMs: BigInt(each.maxLossMs ?? 0) })),
  };
}

/** Returns the part of the cluster that a request is about; undefined for the whole cluster. */
function reportFilterOf(
  application: string,
  { scope, core }: { scope?: Scope; core: Pick<ClusterCore, "list"> },
): ReportFilter | undefined {
  if (application !== "") {
    const isPermitted = scope?.covers(application) ?? true;
    return {
      hasAllNodes: false,
      covers: ({ topic, subject }) => isPermitted && topic === "application" && subject === application,
    };
  }
  if (scope === undefined) return undefined;
  // Match the scope only against real workload names. An unnamed workload is listed by its id, which a
  // pattern could match by chance.
  const named = new Set(core.list().map(({ workload }) => workload.sourceRequest?.name));
  return {
    hasAllNodes: true,
    covers: ({ topic, subject }) =>
      topic === "application" ? scope.covers(subject) : named.has(subject) && scope.coversWorkload(subject),
  };
}

/**
 * Checks the `application` field of a check request against the scope of a token. Rejects an empty value,
 * which would check the whole cluster.
 */
export function checkedApplication(request: { application: string }, scope: Scope): void {
  if (request.application !== "") return ownApplication(request, scope);
  const reason = 'this token has a scope; name one of its applications, as in "hypercore check APP"';
  throw cannot("check the cluster", "denied", reason);
}
