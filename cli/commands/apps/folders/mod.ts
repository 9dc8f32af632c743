/**
 * Brings the folders of a project to their volumes: whole at first, and later their edits (send_edits.ts).
 * edit_plan.ts tells edits from what services have written, and overwrite.ts asks before they replace that.
 * See docs/explanations/compose.md.
 */

import { posix } from "node:path";
import { requestedVolumes } from "../../../../agent/spec/mounts.ts";
import { groupWith } from "../../../../agent/spec/service_groups.ts";
import { partName } from "../../../../agent/spec/volume_parts.ts";
import type { Application, Plan } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { VolumeService } from "../../../../proto/gen/hypercore/v1/volume_pb.ts";
import type { ComposeApplication, VolumeSeed } from "../../../compose/types.ts";
import { CommandError } from "../../../exit.ts";
import { pack } from "../../../local_tar.ts";
import { printable } from "../../../output/mod.ts";
import { importVolume } from "../../volumes/volume.ts";
import { depthFor, type Summary } from "./edit_plan.ts";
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
  const unsent = seeds.filter(({ isCopied }) => !isCopied);
  for (const [volume, parts] of Map.groupBy(unsent, ({ volume }) => volume)) {
    if (nodes.has(volume)) {
      for (const seed of parts) await updatePart(seed, options);
    } else if (!options.isDryRun) {
      const group = groupWith([volume], templates, requestedVolumes);
      const node = group.volumes.map((name) => nodes.get(name)).find((node) => node !== undefined) ??
        volumeNodes[volume];
      nodes.set(volume, await createVolume(parts, { ...options, node }));
    }
  }
}

async function updatePart(seed: VolumeSeed, options: FolderOptions): Promise<void> {
  try {
    await sendEdits(seed, options);
  } catch (error) {
    const failure = sendError(error, { ...options, seed });
    // A database that has run here leaves files of another user.
    if (!(error instanceof Deno.errors.PermissionDenied)) throw failure;
    await options.io.err(`warning: ${failure.message}\n`);
  }
}

/** Creates a volume with all its parts at once. Returns the name of its node. */
async function createVolume(
  seeds: readonly VolumeSeed[],
  options: FolderOptions & { node?: string },
): Promise<string> {
  const [{ volume }] = seeds;
  const { signal } = options.interrupt;
  const summaries = new Map<VolumeSeed, Summary>();
  await options.io.err(
    `creating volume ${volume} from ${seeds.map((seed) => printable(sourceOf(seed))).join(", ")}\n`,
  );
  for (const seed of seeds) {
    try {
      const files = listFolder(seed);
      summaries.set(seed, await summarize(files, { folder: seed.folder, depth: depthFor(files), signal }));
    } catch (error) {
      throw sendError(error, { ...options, seed });
    }
  }
  async function* archives() {
    for (const seed of seeds) {
      const name = posix.join(seed.subpath, seed.file ?? ".");
      yield* pack(sourceOf(seed), { name, isDirectory: seed.file === undefined, keepsOwners: true, signal });
    }
  }
  const node = await importVolume({ name: volume, node: options.node, archive: archives() }, options);
  const { folderVersions = {} } = options;
  for (const [seed, summary] of summaries) {
    folderVersions[partName(seed)] = await updateVolume({ ...seed, node, summary }, options);
  }
  return node;
}

function sendError(error: unknown, { seed, interrupt }: FolderOptions & { seed: VolumeSeed }): Error {
  if (error instanceof CommandError) return error;
  const action = `Cannot send "${printable(seed.folder)}"`;
  return interrupt.error(action, () => new CommandError(`${action}: ${printable((error as Error).message)}`));
}
