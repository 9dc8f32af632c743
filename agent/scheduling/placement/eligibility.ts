import { create } from "@bufbuild/protobuf";
import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { PreviewRequestSchema, type PreviewResponse } from "../../../proto/gen/hypercore/v1/peer_pb.ts";
import type { PeerNetwork } from "../../cluster/peer/mod.ts";
import { allocatedMib, reservedMilliCpus } from "../../spec/resources.ts";
import { owningApplication } from "../../spec/replica_name.ts";
import type { ServiceGroups } from "../../spec/service_groups.ts";
import type { EligibilityAnswer, GroupEligibility } from "../../storage/mirrors/eligible_nodes.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import { creatableSources } from "./directory_survey.ts";
import { CALL_WAIT_MS, withoutSecrets } from "./offers.ts";
import { plannedGroupMembers } from "./round.ts";
import { withoutVolumes } from "./volume_nodes.ts";

export interface EligibilityOptions {
  nodeId: string;
  manager: Pick<WorkloadManager, "preview" | "findSources">;
  network: Pick<PeerNetwork, "peer">;
  apps: ServiceGroups;
}

/** The node to ask, and a signal to cancel the call. */
interface Asked {
  nodeId: string;
  signal: AbortSignal;
}

/**
 * Asks whether a node could take over workloads that run elsewhere. It uses the same checks as a real
 * placement: `exclusionOf` selects the nodes to ask, and each answers with `checkAdmission`. So the choice of
 * mirrors and the output of `hypercore check` agree with what would happen after a failure.
 */
export class Eligibility implements GroupEligibility {
  readonly #options: EligibilityOptions;

  constructor(options: EligibilityOptions) {
    this.#options = options;
  }

  /**
   * Asks the node `nodeId` whether it would accept each spawn request if it had the volumes, and how much
   * free capacity it has. Throws if the node does not respond.
   */
  ofEach(requests: readonly VmSpawnRequest[], { nodeId, signal }: Asked): Promise<PreviewResponse> {
    const { manager, network } = this.#options;
    // Collect the workloads' ids. When the asked node checks whether the requests fit, it must ignore any
    // earlier instances of these workloads that it still has.
    const ids = requests.flatMap(({ workloadId }) => workloadId || []);
    const question = create(PreviewRequestSchema, {
      requests: requests.map((request) => ({ ...withoutSecrets(withoutVolumes(request)), node: "" })),
      replacedIds: ids,
      endingIds: ids,
      skipsPorts: true,
    });
    if (nodeId === this.#options.nodeId) return manager.preview(question);
    return network.peer(nodeId).preview(question, { signal, timeoutMs: CALL_WAIT_MS });
  }

  async ofGroup(members: readonly VmSpawnRequest[], asked: Asked): Promise<EligibilityAnswer> {
    const absent = plannedGroupMembers(members[0], this.#options.apps)
      .filter(({ replica }) => !members.some((each) => each.replica?.service === replica!.service));
    const requests = [...members, ...absent];
    const [answer, lack] = await Promise.all([
      this.ofEach(requests, asked),
      this.#lackOfFiles(requests, asked),
    ]);
    const capacity = { milliCpus: answer.freeMilliCpus, memoryBytes: Number(answer.freeMemoryBytes) };
    const needs = { milliCpus: 0, memoryBytes: 0 };
    for (const request of requests) {
      needs.milliCpus += reservedMilliCpus(request);
      needs.memoryBytes += allocatedMib(request) * 2 ** 20;
    }
    const hasCapacity = needs.milliCpus <= capacity.milliCpus && needs.memoryBytes <= capacity.memoryBytes;
    const refusal = answer.verdicts.find(({ refusal }) => refusal !== "")?.refusal ?? lack ??
      (hasCapacity ? undefined : "it has no capacity for all services that share the volumes");
    return { refusal, needs, capacity };
  }

  /**
   * Returns why the node `nodeId` is unsuitable if it lacks a bind-mounted directory that has files on this
   * node. The workload would get a new, empty directory there.
   */
  async #lackOfFiles(
    requests: readonly VmSpawnRequest[],
    { nodeId, signal }: Asked,
  ): Promise<string | undefined> {
    const { manager, network } = this.#options;
    const application = owningApplication(requests[0]);
    const mounted = [...new Set(requests.flatMap(creatableSources))];
    if (mounted.length === 0) return undefined;
    const paths = await manager.findSources(mounted, application);
    const found = await network.peer(nodeId).findSources(
      { paths, application },
      { signal, timeoutMs: CALL_WAIT_MS },
    );
    const path = paths.find((each) => !found.paths.includes(each));
    return path && `it has no files at ${path}`;
  }
}
