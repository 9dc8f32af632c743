import { Code, ConnectError } from "@connectrpc/connect";
import { AppService } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { findApplication } from "../../../client/names.ts";
import { restoreBarrier } from "../../migration/docker/barrier.ts";
import { DockerEngine } from "../../migration/docker/engine.ts";
import { returnToDocker, type Undoing } from "../../migration/from_docker/undo.ts";
import { followRollout } from "../rollout/rollout.ts";
import type { Journal, StoppedServices } from "../deployment/changes.ts";

/**
 * Starts again what a deployment has stopped. Can be repeated, and throws `CommandError` if the agent or Docker does not answer. Returns
 * `serving` if clients can have reached what has moved in, which then stays, and `rolling out` if it is too early.
 */
export async function undoChanges(
  journal: Pick<Journal, "changes" | "save">,
  undoing: Undoing,
): Promise<"undone" | "serving" | "rolling out"> {
  if (!await returnToDocker(journal, undoing)) return "serving";
  for (const lifted of journal.changes.liftedBarriers) {
    await restoreBarrier(lifted, DockerEngine.find(undoing.io)!);
  }
  for (const stopped of journal.changes.stoppedServices) {
    const state = await findApplication(undoing.api, stopped.application);
    if (state?.status === "rolling out") return "rolling out";
    const services = stopped.services.filter((service) =>
      state?.services.some(({ name }) => name === service)
    );
    if (services.length === 0 || state?.status === "removing") continue;
    if (!stopped.isSettled) {
      await awaitStop({ ...stopped, services }, undoing);
      stopped.isSettled = true;
      await journal.save().catch(() => {}); // at worst, a further attempt stops them again
    }
    await startServices({ ...stopped, services }, undoing);
  }
  return "undone";
}

/** A stop goes on without its client, and a start would skip the replicas that still run. A second stop ends after the first. */
async function awaitStop({ application, services }: StoppedServices, { api }: Undoing): Promise<void> {
  try {
    await Array.fromAsync(api.client(AppService).stop({ application, services }, { timeoutMs: 0 }));
  } catch (error) {
    // What keeps a replica from stopping, such as an unreachable node, must not keep the others from starting.
    if ([Code.Unavailable, Code.FailedPrecondition].includes(ConnectError.from(error).code)) return;
    api.failure(`Cannot stop the services of "${application}"`)(error);
  }
}

async function startServices(
  { application, services }: StoppedServices,
  { api, io }: Undoing,
): Promise<void> {
  const action = `Cannot start the services of "${application}" again`;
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
