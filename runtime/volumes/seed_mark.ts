/**
 * The record of what was last deployed to a single file in a volume, which tells a user's edits from a service's writes. It is the target
 * of a symbolic link beside the file, so it moves, fails over and is restored with it. Without I/O.
 *
 * Its form is `DIGEST UID:GID:MODE`, with the SHA-256 of the content, and then ` written` once a service is known to have written the
 * file. That protects data which a user has copied into the project from the next rollback.
 */

import { createHash } from "node:crypto";
import type { RamFile } from "../container_options.ts";

/** A file of a project as it is deployed. */
export type SeededFile = Pick<RamFile, "data" | "uid" | "gid" | "mode">;

/** Returns the name of the link for the file with this name. */
export function markName(name: string): string {
  return `.${name}.deployed`;
}

export function markOf(file: SeededFile, { wasWritten = false } = {}): string {
  return `${contentDigest(file.data)} ${accessText(file)}${wasWritten ? " written" : ""}`;
}

/** Reports whether a file has other content than the one that was last deployed. */
export function isEdited(file: SeededFile, mark: string): boolean {
  return !mark.startsWith(contentDigest(file.data));
}

/** Reports whether a service may have written the file in the volume. `content` is its {@linkcode contentDigest}, or empty. */
export function isWritten({ content }: { content: string }, mark: string): boolean {
  return mark.endsWith(" written") || !mark.startsWith(`${content} `);
}

/** Returns the SHA-256 in hexadecimal. */
export function contentDigest(data: Uint8Array): string {
  return createHash("sha256").update(data).digest("hex");
}

function accessText({ uid, gid, mode }: SeededFile): string {
  return `${uid}:${gid}:${mode}`;
}
