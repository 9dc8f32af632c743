import { ClusterService } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { AppService } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { findApplication } from "../../../client/names.ts";
import { returnToDocker, type Undoing } from "../docker/undo.ts";
import { followRollout } from "../rollout.ts";
import type { Changes, Journal } from "./changes.ts";

/** Time between two looks at replicas that are stopping, milliseconds, and their maximum number. */
const [POLL_MS, MAX_POLLS] = [500, 1_200];

/**
 * Starts again what a deployment has stopped. Can be repeated, and throws `CommandError` if the agent or Docker does not answer. Returns
 * `serving` if clients can have reached what has moved in, which then stays, and `rolling out` if it is too early.
 */
export async function undoChanges(
  journal: Pick<Journal, "changes" | "save">,
  undoing: Undoing,
): Promise<"undone" | "serving" | "rolling out"> {
  if (!await returnToDocker(journal, undoing)) return "serving";
  for (const stopped of journal.changes.stoppedServices) {
    const state = await findApplication(undoing.api, stopped.application);
    if (state?.status === "rolling out") return "rolling out";
    const services = stopped.services.filter((service) =>
      state?.services.some(({ name }) => name === service)
    );
    if (services.length > 0) await startServices({ ...stopped, services }, undoing);
  }
  return "undone";
}

async function startServices(
  { application, services }: Changes["stoppedServices"][number],
  { api, io }: Undoing,
): Promise<void> {
  const action = `Cannot start the services of "${application}" that use its folders`;
  // A stop goes on without its client, and a start would skip the replicas that are still stopping.
  for (let polls = 0; polls < MAX_POLLS; polls++) {
    const { states } = await api.client(ClusterService).list({}).catch(api.failure(action));
    const stopping = states.flatMap(({ workloads }) => workloads).filter(({ status }) =>
      status === "stopping"
    );
    if (!stopping.some(({ sourceRequest }) => sourceRequest?.replica?.application === application)) break;
    await io.sleep(POLL_MS, new AbortController().signal);
  }
  await followRollout(
    {
      api,
      application,
      action,
      call: (options) => api.client(AppService).start({ application, services }, options),
    },
    { ...io, out: () => Promise.resolve() },
  );
}
