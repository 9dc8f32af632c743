/**
 * The marker that records what was last deployed to a single file in a volume. With it, a deployment can tell
 * whether the user has edited the file in the project, or a service has written to it. The marker is stored
 * as the target of a symbolic link next to the file, so it moves, fails over and is restored together with
 * the file. This module performs no I/O.
 *
 * The format is `DIGEST UID:GID:MODE`, with the SHA-256 of the deployed content. The suffix ` written` is
 * added once a service is known to have written the file. The suffix stays even if the user then copies that
 * content into the project, so that a rollback to older project files does not overwrite the service's data.
 */

import type { RamFile } from "../contract/container_options.ts";
import { sha256Hex } from "../lib/digests.ts";

/** Content, owner and mode of a project's file that a deployment writes into a volume. */
export type SeededFile = Pick<RamFile, "data" | "uid" | "gid" | "mode">;

/**
 * Returns the name of the symbolic link that stores the digest and access rights of the file `name`, as last
 * deployed to a volume.
 */
export function markName(name: string): string {
  return `.${name}.deployed`;
}

export function markOf(file: SeededFile, { wasWritten = false } = {}): string {
  return `${sha256Hex(file.data)} ${accessText(file)}${wasWritten ? " written" : ""}`;
}

/** Returns whether a project file's content differs from the content that was last deployed. */
export function isEdited(file: SeededFile, mark: string): boolean {
  return !mark.startsWith(sha256Hex(file.data));
}

/**
 * Returns whether a service may have written to a deployed file in a volume. `mark` records what was
 * deployed. `content` is the {@linkcode sha256Hex} of the file's current content, or empty if it is not a
 * regular file.
 */
export function isWritten({ content }: { content: string }, mark: string): boolean {
  return mark.endsWith(" written") || !mark.startsWith(`${content} `);
}

function accessText({ uid, gid, mode }: SeededFile): string {
  return `${uid}:${gid}:${mode}`;
}
