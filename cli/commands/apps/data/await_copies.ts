import { AppService } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { CommandError } from "../../../exit.ts";
import { untilInterrupted } from "../../../interrupt.ts";
import { printable } from "../../../output/mod.ts";
import type { Deployment } from "../deployment/deployment.ts";

/** How long to wait before telling the user what the command is waiting for, in milliseconds. */
const QUIET_MS = 2_000;

/**
 * Waits until a second node has the application's mirrored volumes and images. Throws {@linkcode
 * CommandError} if they cannot be copied at present.
 */
export async function awaitCopies(
  { project: { application: { name } }, api, io }: Deployment,
): Promise<void> {
  using interrupt = untilInterrupted(io);
  const action = `"${name}" is deployed and keeps running, but cannot fail over yet`;
  const timer = setTimeout(
    () => void io.err("waiting until the volumes and images have a second copy\n"),
    QUIET_MS,
  );
  const { problems } = await api.client(AppService).awaitCopies({ application: name }, interrupt.callOptions)
    .catch(api.failure(action, interrupt)).finally(() => clearTimeout(timer));
  if (problems.length > 0) throw new CommandError(`${action}: ${printable(problems.join("; "), Infinity)}`);
}
