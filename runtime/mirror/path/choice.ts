/**
 * Determines whether a durable write to a mounted volume takes one or two network round trips to the mirrors,
 * and explains why. See docs/explanations/storage.md.
 *
 * @module
 */
import type { DataPath } from "../contract.ts";

/** The reason why a volume's commits need two network round trips to the mirrors instead of one. */
export type Blocker = Omit<DataPath, "kind">;

/** How a volume's front end, the QEMU daemon behind its loop device, was set up. */
export interface FrontMode {
  /**
   * The reason why commits take two network round trips, one for the write and one for the flush. If absent,
   * they take one: each write is sent with the flag FUA (force unit access), which makes it durable, and no
   * flushes are sent.
   */
  obstacle?: Blocker;
  /** Whether discard requests are forwarded to the volume's copies. */
  canTrim: boolean;
}

/** The properties of a mounted volume that determine how many network round trips its commits take. */
interface MountFacts {
  mode: FrontMode;
  hasDirectIo: boolean;
  /** Ids of the in-sync mirrors that need a separate flush request after a write. */
  slowPeers: readonly string[];
}

/**
 * For QEMU 10.0, 10.1 and 10.2, the first patch release with the fix "fuse: Copy write buffer content before
 * polling", according to the announcements of the stable releases. The fix is commit a3fcbca0ef, which 11.0.0
 * also has.
 */
const FIRST_FIXED_PATCH = [9, 5, 2];
/**
 * A QEMU version with at least this patch number is a development snapshot or release candidate of the next
 * series.
 */
const FIRST_UNRELEASED_PATCH = 50;

const REFUSES_FLAG = "does not support synchronous files (chattr +S) or holes";

/**
 * Reason why a mirrored volume's commits are slower: the file system that stores the primary's disk image
 * does not support synchronous writes or holes.
 */
export const SLOW_IMAGE: Blocker = { reason: `the file system of its node ${REFUSES_FLAG}` };
/** Reason for slower commits: FUSE cannot be limited to one write at a time. */
export const NO_FUSE_CONTROL: Blocker = {
  reason:
    "its node's QEMU needs one write at a time, and that limit cannot be set in the fusectl file system",
};

/**
 * Returns the explanation for slower mirrored writes when the mirror `peerId` cannot make each write durable
 * before acknowledging it.
 */
export function slowPeer(peerId: string): Blocker {
  return { peerId, reason: `a mirror has a file system that ${REFUSES_FLAG}` };
}

/**
 * Checks the output of qemu-storage-daemon's `--version`. Returns the reason why this version must get one
 * write at a time, or undefined if it handles parallel writes safely.
 */
export function versionBlocker(output: string): Blocker | undefined {
  const [version = "of an unknown version", ...parts] = /(\d+)\.(\d+)\.(\d+)/.exec(output) ?? [];
  const [major, minor, patch] = parts.map(Number);
  if (major > 10 || (major === 10 && patch >= FIRST_FIXED_PATCH[minor] && patch < FIRST_UNRELEASED_PATCH)) {
    return undefined;
  }
  return {
    reason:
      `its node has QEMU ${version}, which is safe but slower; faster mirrored writes need at least 10.0.9, 10.1.5, 10.2.2 or 11`,
  };
}

/** Returns the method by which a mounted volume's writes reach its mirrors, with an explanation for users. */
export function describePath({ mode, hasDirectIo, slowPeers }: MountFacts): DataPath {
  if (!hasDirectIo) {
    if (mode.obstacle?.reason === NO_FUSE_CONTROL.reason) return { kind: "buffered", ...mode.obstacle };
    return {
      kind: "buffered",
      reason: "the kernel of its node does not allow direct I/O for the loop device",
    };
  }
  if (mode.obstacle !== undefined) return { kind: "two-trip", ...mode.obstacle };
  if (slowPeers.length > 0) return { kind: "two-trip", ...slowPeer(slowPeers[0]) };
  const note = mode.canTrim ? "" : ", but deleted files keep their space until its next mount";
  return {
    kind: "one-trip",
    reason: `QEMU handles parallel writes, and all copies write synchronously${note}`,
  };
}
