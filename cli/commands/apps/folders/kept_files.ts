/** Small files that a service can write. They travel with the application, and a node applies an edit only to an unwritten one. */

import { basename, join } from "node:path";
import {
  contentDigest,
  digestOfFiles,
  isEdited,
  isWritten,
  markName,
  markOf,
} from "../../../../agent/storage/volumes/core/folder_files.ts";
import type { KeptFile } from "../../../compose/types.ts";
import type { EditPlan } from "./edit_plan.ts";
import { listFolder } from "./local_folder.ts";
import { type FolderOptions, listVolume, updateVolume, warnOfConflicts } from "./send_edits.ts";

/** Returns the conflict of a file that the user has edited and a service has written; undefined if there is none. */
export async function findConflict(
  { volume, subpath, path, file }: KeptFile,
  options: Pick<FolderOptions, "api" | "interrupt">,
): Promise<Pick<EditPlan, "conflicts" | "replaced" | "removed"> | undefined> {
  const name = basename(path);
  const [link] = await listVolume({ volume, subpath, paths: [markName(name)] }, options);
  const mark = link?.content ?? "";
  if (!isEdited(file, mark)) return undefined;
  const [present] = await listVolume({ volume, subpath, paths: [name] }, options);
  if (present === undefined || present.content === contentDigest(file.data) || !isWritten(present, mark)) {
    return undefined;
  }
  return { conflicts: [name], replaced: [present], removed: [] };
}

/** Warns of an edit that the node will not apply. With `--overwrite`, replaces the file in the volume instead. */
export async function resolveConflict(kept: KeptFile, options: FolderOptions): Promise<void> {
  const { volume, subpath, path: source, file } = kept;
  const name = basename(source);
  const plan = await findConflict(kept, options);
  if (plan === undefined) return;
  if (!options.overwritten.includes(source)) return await warnOfConflicts({ volume, source, plan }, options);
  if (options.isDryRun) return;
  const folder = await Deno.makeTempDir();
  try {
    await Deno.writeFile(join(folder, name), file.data, { mode: file.mode });
    await Deno.symlink(markOf(file), join(folder, markName(name)));
    const stamp = digestOfFiles(plan.replaced, "stamp");
    const sent = listFolder({ folder });
    const edits = { paths: [name], stamp, sent, removed: [], newModes: [], kept: plan.replaced };
    await updateVolume({ volume, subpath, folder, summary: { parts: new Map() }, edits }, options);
  } finally {
    await Deno.remove(folder, { recursive: true });
  }
}
