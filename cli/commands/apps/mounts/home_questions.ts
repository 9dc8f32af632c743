/** Confirmation prompts on a project's home node that `--yes` does not answer. */

import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { formatLines } from "../../../output/mod.ts";
import type { Deployment, Mounting } from "../deployment/deployment.ts";
import { confirmDespiteYes } from "../../../output/confirmation.ts";

/**
 * Asks for confirmation before a deployment reverts an image that `hypercore update` has changed. `--yes`
 * does not count as confirmation. Throws if the user declines or cannot be asked; see {@linkcode
 * confirmDespiteYes}.
 */
export async function confirmReverts(deployment: Deployment): Promise<void> {
  const { project: { application }, known, services, isInPlace } = deployment;
  const reverted = staleImages(deployment).filter(({ service }) =>
    services.length === 0 || services.includes(service)
  );
  if (!isInPlace || reverted.length === 0 || (application.merge?.keepsExisting && known.isDeployed)) return;
  const lines = reverted.map(({ service, deployed, present }) =>
    `! ${service} would go back to ${deployed} from ${present}, which "hypercore update" has set`
  );
  await confirmDespiteYes(formatLines(lines), {
    ...deployment,
    reason: "the deploy would revert an image, and --yes does not confirm that",
    advice: `write ${reverted[0].present} into the Compose file, or confirm in a terminal; ` +
      `to undo the update, run "${commandLine`hypercore rollback ${application.name}`}"`,
  });
}

/**
 * If `hypercore update` has given a service a newer image than its Compose file names, asks for confirmation
 * before `run` starts the older image on the service's data. Throws the errors of {@linkcode
 * confirmDespiteYes}.
 */
export async function confirmOlderJob(service: string, job: Mounting): Promise<void> {
  const stale = staleImages(job).find((each) => each.service === service);
  if (stale === undefined) return;
  const { deployed, present } = stale;
  await confirmDespiteYes(
    formatLines([
      `! the job runs ${deployed} on the data of ${service}, which "hypercore update" has changed to ${present}`,
    ]),
    {
      ...job,
      reason: "the job would run an earlier image on live data, and --yes does not confirm that",
      advice: `write ${present} into the Compose file, or confirm in a terminal`,
    },
  );
}

/**
 * Returns the services whose image was changed by `hypercore update`, while their Compose file still names
 * the previous image.
 */
function staleImages({ project: { application }, known }: Pick<Mounting, "project" | "known">) {
  return (known.folders?.updatedImages ?? []).filter(({ service, deployed, present }) =>
    deployed !== present &&
    application.services.some(({ name, template }) => name === service && template.imageRef === deployed)
  );
}
