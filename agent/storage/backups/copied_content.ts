/** Builds a volume's new data from the backups of other volumes, for `backup restore --from`. */

import { posix } from "node:path";
import type { CopiedPart } from "../../../proto/gen/hypercore/v1/joint_pb.ts";
import { AbortScope } from "../../../runtime/lib/async.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { removeAll } from "../../../runtime/lib/files.ts";
import { isWithin } from "../../../runtime/lib/paths.ts";
import { volumeSize } from "../../../runtime/volumes/file_tools.ts";
import { LiveCopy } from "../../../runtime/volumes/live_copy.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import { directoriesAmong as directoriesOnDisk } from "../volumes/directory_copies.ts";
import type { VolumeContent } from "../volumes/volume_content.ts";
import type { BackedUpVolume } from "./backup_records.ts";
import { makeDataDirectory } from "./restic.ts";

export interface CopiedContentOptions {
  parts: readonly CopiedPart[];
  open(source: BackedUpVolume): Promise<{ content: VolumeContent }>;
  manager: Pick<WorkloadManager, "volumes" | "usersOf" | "whilePaused">;
  signal: AbortSignal;
}

/**
 * Returns the volume's present files, with those of `parts` in their places. `warnings` names the parts that are
 * left out because they are no directories in the backup: a single file is more often a setting than data.
 */
export async function copiedContent(
  name: string,
  { parts, open, manager, signal }: CopiedContentOptions,
): Promise<{ content: VolumeContent; warnings: string[] }> {
  const sources = new Map<string, VolumeContent>();
  const skipped: CopiedPart[] = [];
  for (const [id, all] of Map.groupBy(parts, ({ sourceId }) => sourceId)) {
    // The name says which volume is shown as being restored, and that is not the source.
    const { content } = await open({ id, name });
    const paths = all.flatMap(({ sourceSubpath }) => sourceSubpath ? `/${sourceSubpath}` : []);
    const directories = ["/", ...paths.length > 0 ? await content.directoriesAmong?.(paths) ?? [] : []];
    skipped.push(...all.filter(({ sourceSubpath }) => !directories.includes(`/${sourceSubpath}`)));
    if (all.some((part) => !skipped.includes(part))) sources.set(id, content);
  }
  const copied = parts.filter((part) => !skipped.includes(part));
  const contents = [...sources.values()];
  const warnings = skipped.map(({ label }) =>
    `${label} is not a directory in the backup, and stays as it is`
  );
  const isWhole = copied.some(({ subpath }) => subpath === "");
  if (isWhole && copied.length === 1 && !copied[0].sourceSubpath) return { content: contents[0], warnings };

  const [own] = await manager.volumes((each) => each === name);
  const present = own?.path;
  if (present === undefined) throw refusal(name, "its present data cannot be read");
  const scratchBytes = contents.reduce((sum, { sizeBytes = 0 }) => sum + sizeBytes, 0);
  const sizeBytes = scratchBytes + (isWhole ? 0 : await volumeSize(present, signal));

  /** Copies the files that stay. The services pause for the end of that, so a database among them is consistent. */
  const keepOthers = async (data: string, signal: AbortSignal): Promise<void> => {
    using copy = new LiveCopy(present, { target: data, omitted: copied.map(({ subpath }) => subpath) });
    await copy.prepare(signal);
    const users = manager.usersOf(name).map(({ id }) => id);
    if (users.length === 0) return void await copy.finish(signal);
    await manager.whilePaused(users, async (limit) => {
      using scope = new AbortScope([limit, signal]);
      await copy.finish(scope.signal);
    });
  };
  const fill = async (dir: string, failed?: AbortSignal): Promise<void> => {
    using scope = new AbortScope([signal, failed]);
    const data = await Deno.realPath(await makeDataDirectory(dir));
    // The source's other files, such as its `.env`, never enter the volume.
    const scratch = (id: string) => `${dir}/sources/${[...sources.keys()].indexOf(id)}`;
    for (const [id, content] of sources) await content.fill(scratch(id), scope.signal);
    // The new data lacks later changes to the files that stay. This step cannot follow the next, because it also
    // copies the changes that services make meanwhile in the replaced directories.
    if (!isWhole) await keepOthers(data, scope.signal);
    for (const { subpath, sourceId, sourceSubpath } of copied) {
      const target = await makeDirectoryBelow(data, { subpath, name });
      using copy = new LiveCopy(posix.join(scratch(sourceId), "data", sourceSubpath), { target, root: data });
      await copy.finish(scope.signal);
    }
    await removeAll(`${dir}/sources`);
  };
  const directoriesAmong = async (paths: readonly string[]) => {
    const found: string[] = [];
    for (const path of paths) {
      const part = copied.findLast(({ subpath }) => isWithin(path, `/${subpath}`));
      const inSource = part &&
        posix.resolve("/", part.sourceSubpath, posix.relative(`/${part.subpath}`, path));
      const among = part && inSource
        ? await sources.get(part.sourceId)?.directoriesAmong?.([inSource])
        : await directoriesOnDisk([path], present);
      if (among?.length) found.push(path);
    }
    return found;
  };
  const { workload, target } = own;
  return { content: { workload, target, sizeBytes, scratchBytes, directoriesAmong, fill }, warnings };
}

/** Creates a directory below `root`, in files that a workload has written. Throws at a symbolic link. */
async function makeDirectoryBelow(
  root: string,
  { subpath, name }: { subpath: string; name: string },
): Promise<string> {
  let path = root;
  for (const part of subpath.split("/").filter(Boolean)) {
    path += `/${part}`;
    if (part === "..") throw refusal(name, `"${subpath}" leads out of it`);
    const info = await Deno.lstat(path).catch(() => Deno.mkdir(path));
    if (info?.isDirectory === false) throw refusal(name, `"${subpath}" is not a directory; move it away`);
  }
  return path;
}

function refusal(name: string, reason: string): Error {
  return cannot(`copy data to volume "${name}"`, "precondition", reason);
}
