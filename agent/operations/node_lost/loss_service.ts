import type { MessageInitShape } from "@bufbuild/protobuf";
import type { ServiceImpl } from "@connectrpc/connect";
import type {
  LossPeerService,
  LossPlanSchema,
  LossService,
} from "../../../proto/gen/hypercore/v1/loss_pb.ts";
import {
  type AbandonedVolumesOptions,
  endMove,
  listMoves,
  type NodeLoss,
  type ReceivedMovesOptions,
  restoreAbandoned,
} from "./node_loss.ts";
import { callerOf } from "../../cluster/peer/mod.ts";
import type { RecordSync } from "../../cluster/records/record_sync.ts";
import { clientName } from "../../rpc/principal.ts";
import type { LossPlan } from "./core/loss_plan.ts";
import { type CopyReportsOptions, listCopies } from "../check/copy_reports.ts";

/** Returns the API methods for `hypercore node lost`. */
export function lossMethods(
  loss: NodeLoss,
): Pick<ServiceImpl<typeof LossService>, "planLoss" | "declareLost"> {
  return {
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

/** Returns the methods through which other nodes make this node recover the volumes of lost nodes. */
export function lossPeerMethods(
  options: AbandonedVolumesOptions & ReceivedMovesOptions & CopyReportsOptions & {
    recordSync: Pick<RecordSync, "catchUpAll">;
  },
): Omit<ServiceImpl<typeof LossPeerService>, "probe"> {
  return {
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
