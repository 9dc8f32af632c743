import { createHash } from "node:crypto";
import type { FolderFile as FileMessage } from "../../../../proto/gen/hypercore/v1/folder_pb.ts";

export {
  contentDigest,
  isEdited,
  isWritten,
  markName,
  markOf,
  type SeededFile,
} from "../../../../runtime/volumes/seed_mark.ts";

/** A file, directory or symbolic link of a project's folder or of its volume. */
export type FolderFile = Omit<FileMessage, "$typeName">;

/** Returns a digest of the paths, the types and one property of files, in whichever order they are. */
export function digestOfFiles(files: readonly FolderFile[], property: "stamp" | "content" | "mode"): string {
  const hash = createHash("sha256");
  for (const line of files.map((file) => `${file.path}\0${file.type}${file[property]}\0`).sort()) {
    hash.update(line);
  }
  return hash.digest("base64url").slice(0, 16);
}
