import type { MessageInitShape } from "@bufbuild/protobuf";
import type { ServiceImpl } from "@connectrpc/connect";
import type {
  CheckResponse,
  LossPeerService,
  LossPlanSchema,
  LossService,
} from "../../../proto/gen/hypercore/v1/loss_pb.ts";
import { probeNode, type ProbeOptions } from "../check/cluster_check.ts";
import {
  type AbandonedVolumesOptions,
  endMove,
  listMoves,
  type ReceivedMovesOptions,
  restoreAbandoned,
} from "./node_loss.ts";
import { callerOf } from "../../cluster/peer/mod.ts";
import type { RecordSync } from "../../cluster/records/record_sync.ts";
import { clientName, scopeOf } from "../../rpc/principal.ts";
import type { Scope } from "../../rpc/scope.ts";
import type { ClusterCheck, Report } from "../check/cluster_check.ts";
import type { LossPlan } from "./core/loss_plan.ts";
import { downNodes } from "../check/core/outage.ts";
import { rebootState } from "../check/core/reboot_state.ts";
import type { FindingList } from "../check/list/finding_list.ts";
import type { ReportFilter } from "../check/list/own_findings.ts";
import type { Snapshots } from "../check/snapshots.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { NodeLoss } from "./node_loss.ts";
import { type CopyReportsOptions, listCopies } from "../check/copy_reports.ts";

/** Returns the API service for `hypercore check` and `hypercore node lost`. */
export function lossService(
  { check, list, loss, snapshots, core }: {
    core: Pick<ClusterCore, "list">;
    check: ClusterCheck;
    list: FindingList;
    loss: NodeLoss;
    snapshots: Snapshots;
  },
): ServiceImpl<typeof LossService> {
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
    planLoss: async ({ nodes }, { signal }) => planMessage(await loss.plan(nodes, signal)),
    async *declareLost({ nodes, goneVolumeIds: goneIds }, context) {
      // This queue is unbounded, because there are only a few steps per workload and volume, and none may be
      // dropped.
      const steps: { text: string }[] = [];
      let [wake, hasEnded] = [() => {}, false];
      const report = (step: { text: string }) => (steps.push(step), wake());
      const work = loss.declare(nodes, { goneIds, report, signal: context.signal, by: clientName(context) });
      // Ignore the error here, because `await work` below throws it.
      void work.catch(() => {}).then(() => (hasEnded = true, wake()));
      while (!hasEnded || steps.length > 0) {
        if (steps.length > 0) yield* steps.splice(0);
        else await new Promise<void>((resolve) => wake = resolve);
      }
      await work;
    },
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
 * Returns the service through which other nodes probe this node, and make it recover the volumes of lost
 * nodes.
 */
export function lossPeerService(
  options: ProbeOptions & AbandonedVolumesOptions & ReceivedMovesOptions & CopyReportsOptions & {
    recordSync: Pick<RecordSync, "catchUpAll">;
  },
): ServiceImpl<typeof LossPeerService> {
  return {
    probe: (request) => probeNode(options, request),
    async restoreAbandoned(request, context) {
      // Fetch the caller's cluster records first. The caller has just changed which nodes vote on the
      // volume's replicated state, and only those records tell this node about the change.
      await options.recordSync.catchUpAll(callerOf(context).nodeId);
      await restoreAbandoned(options, request, context.signal);
      return {};
    },
    async fitDefaults({ groups }, context) {
      // The caller's records say which nodes are revoked, and which volumes this node has taken over.
      await options.recordSync.catchUpAll(callerOf(context).nodeId);
      await options.volumes.copies.mirrors?.fitDefaults(groups.map(({ ids }) => ids));
      return {};
    },
    listCopies: () => listCopies(options.copyFiles),
    listMoves: async ({ nodeIds }, { signal }) => ({ moves: await listMoves(options, nodeIds, signal) }),
    async endMove(request, context) {
      await options.recordSync.catchUpAll(callerOf(context).nodeId);
      await endMove(options, request);
      return {};
    },
  };
}

function planMessage(
  { nodes, overridesMajority, groups, lostBackups, warnings }: LossPlan,
): MessageInitShape<typeof LossPlanSchema> {
  const volumes = groups.flatMap(({ volumes }) => volumes);
  return {
    nodes: nodes.map(({ id, name }) => ({ id, name })),
    overridesMajority,
    lostBackups,
    warnings,
    volumes: volumes.map(({ register: { id, name }, atMs = 0, isOffsite, movedTo, mirror, stamp }) => ({
      id,
      name,
      restoreAtMs: BigInt(stamp?.atMs ?? atMs),
      isOffsite,
      movedTo,
      mirror: mirror?.nodeName,
    })),
    workloads: groups.flatMap(({ workloads }) => workloads)
      .map(({ workload: { name }, obstacle }) => ({ name, obstacle })),
  };
}
