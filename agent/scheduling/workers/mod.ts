/**
 * Keeps a single worker (agent/spec/traffic.ts) from running on two nodes. It runs only while its node holds a
 * lease, for which a majority of the members votes. single_workers.ts finds the workloads that need one,
 * leases.ts takes and enforces their leases, and voter.ts votes. A *pinned* vote does not expire, so that a
 * worker keeps running while agents are stopped. See docs/explanations/failover.md.
 */

import { WorkerLeaseService } from "../../../proto/gen/hypercore/v1/worker_lease_pb.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import type { ClusterSubsystem } from "../../cluster/mod.ts";
import { callerOf } from "../../cluster/peer/mod.ts";
import { peerApi } from "../../rpc/access.ts";
import type { Feature } from "../../rpc/mod.ts";
import { WorkerLeases, type WorkerLeasesOptions } from "./leases.ts";
import { SingleWorkers, type SingleWorkersOptions } from "./single_workers.ts";
import { Voter } from "./voter.ts";

export type WorkersOptions =
  & Omit<WorkerLeasesOptions & SingleWorkersOptions, "workers" | "voter">
  & { dataDir: string; enrolled: Pick<ClusterSubsystem["members"]["enrolled"], "isDenied"> };

/** Starts to renew the leases of this node's single workers, and to vote on those of all nodes. */
export function openWorkers(options: WorkersOptions): Feature & Pick<WorkerLeases, "require"> {
  const { core, fence, enrolled, dataDir, log } = options;
  const voter = new Voter({
    dataDir,
    log,
    nowMs: () => fence.nowMs(),
    isRevoked: (nodeId) => enrolled.isDenied(nodeId),
  });
  const leases = new WorkerLeases({ ...options, voter, workers: new SingleWorkers(options) });
  leases.start();
  return {
    require: (workload, signal) => leases.require(workload, signal),
    peerApis: [peerApi(WorkerLeaseService, {
      methods: {
        async vote(request, context) {
          const { nodeId } = callerOf(context);
          // Small calls pass a link that drops large packets. The workers of such a node must fail over too.
          if (core.lifeOf(nodeId) !== "live") {
            throw cannot("vote on a lease", "unavailable", "the calling node counts as unreachable");
          }
          return await voter.vote(nodeId, request);
        },
        async renew(_request, context) {
          await leases.renewFor(callerOf(context).nodeId);
          return {};
        },
      },
    })],
    [Symbol.asyncDispose]: () => leases[Symbol.asyncDispose](),
  };
}
