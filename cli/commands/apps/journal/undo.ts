import { Code, ConnectError } from "@connectrpc/connect";
import { AppService } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { CoverService } from "../../../../proto/gen/hypercore/v1/cover_pb.ts";
import { findApplication } from "../../../client/names.ts";
import { followRollout } from "../rollout/rollout.ts";
import type { Journal, StoppedServices } from "../deployment/changes.ts";
import type { Deployment } from "../deployment/deployment.ts";

/**
 * What undoing a failed deployment needs: the command's options, the client for the agent's API, and the
 * terminal.
 */
export type Undoing = Pick<Deployment, "options" | "api" | "io">;

/**
 * Reverts the changes that a deployment has recorded in its undo journal. Can be repeated. Throws
 * `CommandError` if the agent or Docker does not respond.
 *
 * Returns `rolling out` if a rollout must finish first. Returns `serving` if clients may already have used an
 * application that was migrated from Docker; the migration is then not reverted.
 */
export type Undo = (
  journal: Pick<Journal, "changes" | "save">,
  undoing: Undoing,
) => Promise<"undone" | "serving" | "rolling out">;

/** The {@linkcode Undo} of a plain deployment: restarts the services that it has stopped. */
export async function undoChanges(
  journal: Pick<Journal, "changes" | "save">,
  undoing: Undoing,
): Promise<"undone" | "rolling out"> {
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
      await journal.save().catch(() => {}); // Ignore a failure to save. At worst, a later attempt to undo the deployment stops the services once more.
    }
    await startServices({ ...stopped, services }, undoing);
  }
  return "undone";
}

/**
 * Waits until an earlier request to stop the services has finished, by sending a second one, which completes
 * after the first. The agent continues a stop after its client has died. Starting the services too early
 * would skip the replicas that are still running, and these would then be stopped.
 */
async function awaitStop({ application, services }: StoppedServices, { api }: Undoing): Promise<void> {
  try {
    await Array.fromAsync(api.client(AppService).stop({ application, services }, { timeoutMs: 0 }));
  } catch (error) {
    // A replica that cannot be stopped, for example on an unreachable node, must not prevent the others from
    // starting.
    if ([Code.Unavailable, Code.FailedPrecondition].includes(ConnectError.from(error).code)) return;
    api.failure(`Cannot stop the services of "${application}"`)(error);
  }
}

async function startServices(
  { application, services }: StoppedServices,
  { api, io }: Undoing,
): Promise<void> {
  const action = `Cannot start the services of "${application}" again`;
  // Let the agent lift the write block of an abandoned conversion, for which the services would wait.
  await api.client(CoverService).settle({ application }, { timeoutMs: 0 }).catch(api.failure(action));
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
