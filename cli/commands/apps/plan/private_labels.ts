import { hasEnded } from "../../../../agent/cluster/core/instances.ts";
import { SEALED_LABELS_LEVEL } from "../../../../agent/cluster/core/upgrades.ts";
import { withPrivateLabels } from "../../../../agent/spec/labels.ts";
import { ClusterService } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { GetFoldersResponse } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { WorkloadService } from "../../../../proto/gen/hypercore/v1/workload_pb.ts";
import type { Api } from "../../../client/mod.ts";
import type { ComposeApplication } from "../../../compose/types.ts";

/**
 * For an agent that publishes labels unencrypted, makes those labels of a project private that its replicas do
 * not have. The command line of 0.5.0 kept credentials from the replicas, and an unchanged project must neither
 * reveal them nor replace its replicas. Later agents do this themselves.
 */
export async function keepLabelsPrivate(
  { application }: ComposeApplication,
  { known, api, action }: { known: GetFoldersResponse; api: Api; action: string },
): Promise<void> {
  if (known.featureLevel >= SEALED_LABELS_LEVEL || !known.isDeployed) return;
  const { states } = await api.client(ClusterService).list({}).catch(api.failure(action));
  // Replicas that have ended count too, or an unchanged one-shot service would run again.
  const workloads = states.flatMap((state) => state.workloads)
    .toSorted((a, b) => Number(hasEnded(a)) - Number(hasEnded(b)));
  for (const service of application.services) {
    const replica = workloads.find(({ sourceRequest }) =>
      sourceRequest?.replica?.application === application.name &&
      sourceRequest.replica.service === service.name
    );
    if (replica === undefined || Object.keys(service.template.labels).length === 0) continue;
    // The list omits the labels of a workload whose state is large.
    const { workload } = await api.client(WorkloadService).inspect({ id: replica.id }).catch(
      api.failure(action),
    );
    const { labels } = workload!.sourceRequest!;
    Object.assign(service, withPrivateLabels(service, (name) => !Object.hasOwn(labels, name)));
  }
}
