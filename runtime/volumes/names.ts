import { createHash } from "node:crypto";

/** Valid names of volumes, as in Docker but with a maximum length. */
const NAME = /^[A-Za-z0-9][A-Za-z0-9_.-]{0,127}$/;
/** Names of anonymous volumes, which exist because an image declares them. Format: workload id and hash of the mount path. */
const ANONYMOUS = /^[0-9a-f]{12}-[0-9a-f]{8}$/;
const SLOT = /^slot-[0-9a-f]{12,24}-[0-9a-f]{8}$/;

/** Description of valid names, for error messages. */
export const VOLUME_NAME_RULE =
  "a name has 1 to 128 letters, digits and _ . -, and starts with one of the first two";

/** Reports whether a text can be the name of a volume. */
export function isVolumeName(text: string): boolean {
  return NAME.test(text);
}

/** Reports whether a volume is anonymous: created because a workload's image declares it, and owned by that workload. */
export function isAnonymous(name: string): boolean {
  return ANONYMOUS.test(name);
}

/**
 * Reports whether a volume belongs to a slot, i.e. has a name from {@linkcode slotVolumeName}. A slot is the position of a replica
 * in an application.
 */
export function isOfSlot(name: string): boolean {
  return SLOT.test(name);
}

/** Returns the name of a workload's anonymous volume for a path that its image declares as a volume. */
export function anonymousName(workloadId: string, target: string): string {
  return `${workloadId}-${hashOf(target)}`;
}

/**
 * Returns the name of a slot's volume for a path that the image declares as a volume. A slot is the position of a replica in an
 * application. If a replica is replaced, its successor in the slot uses the same volumes.
 */
export function slotVolumeName(slotId: string, target: string): string {
  return `${slotPrefix(slotId)}${hashOf(target)}`;
}

/** Returns the common prefix of the names of a slot's volumes. */
export function slotPrefix(slotId: string): string {
  return `slot-${slotId}-`;
}

function hashOf(target: string): string {
  return createHash("sha256").update(target).digest("hex").slice(0, 8);
}
