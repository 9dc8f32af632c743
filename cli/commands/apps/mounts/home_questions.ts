/** The questions at a project's home that `--yes` does not answer. See docs/trust.md. */

import { mountName } from "../../../../agent/spec/mount_sources.ts";
import { controlsProject, realPathOf } from "../../../../agent/spec/home/project_home.ts";
import { isWithin } from "../../../../agent/spec/mounts.ts";
import { realPath } from "../../../compose/reaches.ts";
import { formatLines } from "../../../output/mod.ts";
import type { Consent } from "../consent.ts";
import type { Deployment, Mounting } from "../deployment.ts";
import { insist } from "../question.ts";
import { type AtHome, mountedPaths } from "./home.ts";
import { rootAccess } from "./root.ts";

/** Asks before a deployment undoes what `update` has done. Throws like {@linkcode insist}. */
export async function confirmReverts(deployment: Deployment): Promise<void> {
  const { project: { application }, known, services, isAtHome } = deployment;
  const reverted = staleImages(deployment).filter(({ service }) =>
    services.length === 0 || services.includes(service)
  );
  if (!isAtHome || reverted.length === 0 || (application.merge?.keepsExisting && known.isDeployed)) return;
  const lines = reverted.map(({ service, deployed, present }) =>
    `! ${service} goes back to ${deployed} from ${present}, which "hypercore update" has set`
  );
  await insist(formatLines(lines), {
    ...deployment,
    reason: "that reverts an image, which --yes does not allow",
    advice: `write ${reverted[0].present} into the Compose file, or answer at a terminal`,
  });
}

/** Asks before `run` starts the image of the Compose file on data that the image of an `update` has used since. Throws like {@linkcode insist}. */
export async function confirmOlderJob(service: string, job: Mounting): Promise<void> {
  const stale = staleImages(job).find((each) => each.service === service);
  if (stale === undefined) return;
  const { deployed, present } = stale;
  await insist(
    formatLines([
      `! the job runs ${deployed} on the data of ${service}, which "hypercore update" has given ${present}`,
    ]),
    {
      ...job,
      reason: "that starts an earlier image on live data, which --yes does not allow",
      advice: `write ${present} into the Compose file, or answer at a terminal`,
    },
  );
}

/** Returns the services whose Compose file still names the image that `update` has replaced. */
function staleImages({ project: { application }, known }: Pick<Mounting, "project" | "known">) {
  return (known.folders?.updatedImages ?? []).filter(({ service, deployed, present }) =>
    deployed !== present &&
    application.services.some(({ name, template }) => name === service && template!.imageRef === deployed)
  );
}

/**
 * Asks for what the files newly ask for, if a service may have written that into them. Without `--yes`, the usual question has the
 * reaches of `consent`. `typedTargets` are those of the mounts on the command line. Throws like {@linkcode insist}.
 */
export async function confirmGrants(
  consent: Consent,
  deployment: AtHome & { isDryRun?: boolean; typedTargets?: readonly string[] },
): Promise<void> {
  const { project: { application: { home } }, known: { folders }, options } = deployment;
  if (home === undefined || folders === undefined) return;
  const earlier = folders.rootMounts.flatMap(({ mount }) => {
    const path = realPathOf(mount!, folders);
    return path === undefined ? [] : { path, isReadOnly: mount!.readOnly };
  });
  const written = earlier.filter(({ isReadOnly }) => !isReadOnly).map(({ path }) => path);
  if (!mayBeForged(written, deployment)) return;
  const added = mountedPaths(deployment).filter(({ path, target, isReadOnly }) =>
    !deployment.typedTargets?.includes(target) && folders.home?.folder === home.folder &&
    isWithin(path, home.folder) &&
    !earlier.some((each) => isWithin(path, each.path) && (isReadOnly || !each.isReadOnly))
  );
  const text = (options.yes && consent.isNeeded ? consent.paragraph.text : "") +
    formatLines(
      added.map((each) => `! ${mountName(each)} ${each.isReadOnly ? "reads" : "writes"} ${each.path}`),
    );
  if (text === "") return;
  await insist(text, {
    ...deployment,
    reason: "a service can have changed the project's files, so --yes grants nothing new",
    advice: "check them, and answer at a terminal",
  });
}

/** Reports whether a service can have chosen what the project reads. `written` are the paths that its own could write. */
function mayBeForged(written: readonly string[], deployment: AtHome): boolean {
  const { project, known } = deployment;
  const root = rootAccess(deployment)!;
  // The files choose the application's name, and can hide what they have mounted before.
  if (root.isWrittenProject(project.folder)) return true;
  const files = {
    folder: project.folder,
    readPaths: project.readPaths.flatMap((path) => [path, realPath(path)]),
  };
  const foreign = known.isDeployed ? root.pathsWrittenByOthers() : [];
  return [...written, ...foreign].some((folder) => controlsProject(folder, files));
}
