/**
 * Renews the anonymous volumes inside bind mounts, such as `/app/node_modules`, when their services are
 * removed. This matches Docker, which gives each new container a fresh volume that is populated from the
 * image. The old content is set aside, because it may be more than a copy of the image's files.
 */

import { VolumeService } from "../../../../proto/gen/hypercore/v1/volume_pb.ts";
import { reasonOf } from "../../../../runtime/lib/errors.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { findApplication } from "../../../client/names.ts";
import { CommandError } from "../../../exit.ts";
import { formatLines } from "../../../output/mod.ts";
import { whenUnused } from "../../volumes/when_unused.ts";
import type { Selection, Targets } from "./targets.ts";
import { isPresent } from "./project_part.ts";

type Command = Pick<Targets, "api" | "io">;

/**
 * Returns the anonymous volumes that must be replaced by empty ones when these services are removed. Call
 * this before the removal.
 */
export async function volumesToRenew(
  { application, services }: Selection,
  { api }: Command,
): Promise<string[]> {
  const all = (await findApplication(api, application))?.services ?? [];
  const removed = all.filter(({ name }) => services.length === 0 || services.includes(name));
  // Keep the volumes that a remaining service also mounts, through `volumes_from`.
  const kept = all.filter((service) => isPresent(service) && !removed.includes(service))
    .flatMap(({ volumes }) => Object.keys(volumes));
  return removed.flatMap(({ renewedVolumes }) => renewedVolumes).filter((name) => !kept.includes(name));
}

/** Reports whether the selected services, or the whole application, are no longer deployed. */
export async function isRemoved({ application, services }: Selection, { api }: Command): Promise<boolean> {
  const state = await findApplication(api, application);
  if (state === undefined) return true;
  return services.length > 0 &&
    !state.services.some(({ name, replicas }) => replicas > 0 && services.includes(name));
}

/**
 * Renames anonymous volumes, so that their services get fresh ones at the next start, and prints the new
 * names. Tries each volume, and then throws {@linkcode CommandError} if one still has its old content.
 */
export async function renewVolumes(names: readonly string[], { api, io }: Command): Promise<void> {
  const problems: string[] = [];
  for (const name of names) {
    const setAside = () => api.client(VolumeService).setAside({ name, isRenewal: true }, { timeoutMs: 0 });
    try {
      const { keptAs } = await whenUnused(setAside, { io })
        .catch(api.failure(`Cannot renew the anonymous volume "${name}"`));
      await io.err(formatLines([
        `the anonymous volume ${name} is filled from the image at the next start; ` +
        `its old content is kept until you delete it with "${commandLine`hypercore volume remove ${keptAs}`}"`,
      ]));
    } catch (error) {
      problems.push(
        `${reasonOf(error)}. Its service is removed, but would start again with the old content; ` +
          `to renew the volume, save what you need with "${commandLine`hypercore volume export ${name}`}", ` +
          `and then delete it for good with "${commandLine`hypercore volume remove ${name}`}"`,
      );
    }
  }
  if (problems.length > 0) throw new CommandError(problems.join(". "));
}
