import { createHash } from "node:crypto";
import { join } from "node:path";
import { digestOfFiles, type FolderFile } from "../../../../agent/storage/volumes/core/folder_files.ts";
import { ignoreMissing } from "../../../../runtime/lib/files.ts";
import { type Part, partsOf, type Summary } from "./edit_plan.ts";

/**
 * Lists a folder recursively, or only its `file`, without sockets and the like, and without files that have changed after `untilMs`. Follows
 * no link. The `content` of files is empty.
 */
export function listFolder(
  { folder, file, untilMs = Infinity }: { folder: string; file?: string; untilMs?: number },
  below = "",
): FolderFile[] {
  const entries = file === undefined ? [...Deno.readDirSync(join(folder, below))] : [{ name: file }];
  return entries.flatMap(({ name }) => {
    const path = join(below, name);
    const stat = Deno.lstatSync(join(folder, path));
    if (stat.isDirectory) {
      return [{ path, type: "d", mode: 0, stamp: "", content: "" }, ...listFolder({ folder, untilMs }, path)];
    }
    if (stat.ctime !== null && stat.ctime.getTime() > untilMs) return [];
    const stamp = [stat.size, stat.mode, stat.ino, stat.mtime?.getTime(), stat.ctime?.getTime()].join();
    if (stat.isSymlink) {
      return { path, type: "l", mode: 0, stamp, content: Deno.readLinkSync(join(folder, path)) };
    }
    return stat.isFile ? { path, type: "f", mode: stat.mode! & 0o777, stamp, content: "" } : [];
  });
}

/** Returns the path that the Compose file mounts. */
export function sourceOf({ folder, file = "" }: { folder: string; file?: string }): string {
  return join(folder, file);
}

/** Summarizes listed files. Reads only those of parts whose stamps differ from `known`, and sets their `content`. */
export async function summarize(
  files: readonly FolderFile[],
  { folder, depth, known, signal }: { folder: string; depth?: number; known?: Summary; signal: AbortSignal },
): Promise<Summary> {
  const parts = new Map<string, Part>();
  for (const [path, members] of partsOf(files, depth)) {
    const stamp = digestOfFiles(members, "stamp");
    const before = known?.parts.get(path);
    if (before?.stamp === stamp) {
      parts.set(path, before);
      continue;
    }
    for (const file of members) {
      if (file.type === "f") {
        file.content ||= await hashFile(join(folder, file.path), signal).catch(ignoreMissing) ?? "";
      }
    }
    const content = digestOfFiles(members, "content");
    parts.set(path, {
      stamp,
      content,
      written: before?.content === content ? before.written : undefined,
      modes: digestOfFiles(members, "mode"),
    });
  }
  return { depth, parts };
}

async function hashFile(path: string, signal: AbortSignal): Promise<string> {
  const hash = createHash("sha256");
  for await (const chunk of (await Deno.open(path)).readable) {
    signal.throwIfAborted();
    hash.update(chunk);
  }
  return hash.digest("hex");
}
