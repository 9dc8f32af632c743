/**
 * Brings the folders of a project to their volumes: whole at first, and later their edits (send_edits.ts).
 * edit_plan.ts tells edits from what services have written, and overwrite.ts asks before they replace that.
 * See docs/explanations/compose.md.
 */

import { requestedVolumes } from "../../../../agent/spec/mounts.ts";
import { groupWith } from "../../../../agent/spec/service_groups.ts";
import type { Application, Plan } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { VolumeService } from "../../../../proto/gen/hypercore/v1/volume_pb.ts";
import type { ComposeApplication, VolumeSeed } from "../../../compose/types.ts";
import { CommandError } from "../../../exit.ts";
import { pack } from "../../../local_tar.ts";
import { printable } from "../../../output/mod.ts";
import { importVolume } from "../../volumes/volume.ts";
import { depthFor } from "./edit_plan.ts";
import { resolveConflict } from "./kept_files.ts";
import { listFolder, sourceOf, summarize } from "./local_folder.ts";
import { type FolderOptions, sendEdits, updateVolume } from "./send_edits.ts";

/**
 * Creates or updates the volumes of folders. A new one is created on the node with another volume of its group. If there is none, it is
 * created on the node that the dry run has planned for it.
 */
export async function sendFolders(
  { seeds, keptFiles }: Pick<ComposeApplication, "seeds" | "keptFiles">,
  options: FolderOptions & Pick<Plan, "volumeNodes"> & { application: Application },
): Promise<void> {
  const { api, application, interrupt, io, volumeNodes } = options;
  const { volumes } = await api.client(VolumeService).list({}, { signal: interrupt.signal }).catch(
    api.failure("Cannot list the volumes"),
  );
  // A deleted volume whose backups remain is listed without a node.
  const nodes = new Map(volumes.filter(({ node }) => node !== "").map(({ name, node }) => [name, node]));
  const templates = application.services.map(({ template }) => template!);
  for (const kept of keptFiles.filter(({ volume }) => nodes.has(volume))) {
    await resolveConflict(kept, options).catch((error) => {
      if (
        !(error instanceof CommandError) || interrupt.signal.aborted ||
        options.overwritten.includes(kept.path)
      ) throw error;
      // The node protects the file, so a volume that cannot be read now need not hold up the other services.
      return io.err(
        `warning: ${error.message}; an edit of ${
          printable(kept.path)
        } applies only if no service has written that file\n`,
      );
    });
  }
  for (const seed of seeds.filter(({ isCopied }) => !isCopied)) {
    const { volume, folder } = seed;
    const group = groupWith([volume], templates, requestedVolumes);
    const node = group.volumes.map((name) => nodes.get(name)).find((node) => node !== undefined) ??
      volumeNodes[volume];
    try {
      if (nodes.has(volume)) await sendEdits(seed, options);
      else if (!options.isDryRun) nodes.set(volume, await createVolume({ ...seed, node }, options));
    } catch (error) {
      if (error instanceof CommandError) throw error;
      const action = `Cannot send "${printable(folder)}"`,
        text = `${action}: ${printable((error as Error).message)}`;
      // A database that has run here leaves files of another user.
      if (nodes.has(volume) && error instanceof Deno.errors.PermissionDenied) {
        await io.err(`warning: ${text}\n`);
      } else throw interrupt.error(action, () => new CommandError(text));
    }
  }
}

/** Returns the name of the new volume's node. */
async function createVolume(seed: VolumeSeed & { node?: string }, options: FolderOptions): Promise<string> {
  const { volume, folder } = seed, { signal } = options.interrupt;
  await options.io.err(`creating volume ${volume} from ${printable(sourceOf(seed))}\n`);
  const files = listFolder(seed);
  const summary = await summarize(files, { folder, depth: depthFor(files), signal });
  const archive = pack(sourceOf(seed), {
    name: seed.file ?? ".",
    isDirectory: seed.file === undefined,
    keepsOwners: true,
    signal,
  });
  const node = await importVolume({ name: volume, node: seed.node, archive }, options);
  await updateVolume({ ...seed, node, summary }, options);
  return node;
}
