import { AppService } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { CommandError } from "../../../exit.ts";
import { untilInterrupted } from "../../../interrupt.ts";
import { withElapsedTime } from "../../../output/elapsed_time.ts";
import { printable } from "../../../output/mod.ts";
import type { Deployment } from "../deployment/deployment.ts";

/**
 * Waits until a second node has the application's mirrored volumes and images. Throws {@linkcode
 * CommandError} if they cannot be copied at present.
 */
export async function awaitCopies(
  { project: { application: { name } }, api, io }: Deployment,
): Promise<void> {
  using interrupt = untilInterrupted(io);
  const action = `"${name}" is deployed and keeps running, but cannot fail over yet`;
  const copying = api.client(AppService).awaitCopies({ application: name }, interrupt.callOptions)
    .catch(api.failure(action, interrupt));
  const label = "waiting until the volumes and images have a second copy";
  const { problems } = await withElapsedTime(copying, { label, io });
  if (problems.length > 0) throw new CommandError(`${action}: ${printable(problems.join("; "), Infinity)}`);
}
