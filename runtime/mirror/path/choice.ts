/**
 * Which data path a mounted volume has, and why. See docs/explanations/mirrors.md.
 *
 * @module
 */
import type { DataPath } from "../contract.ts";

/** What keeps a volume from the one-trip path. */
export type Obstacle = Omit<DataPath, "kind">;

/** How a front end was set up. */
export interface FrontMode {
  /** Absent on the one-trip path, where it asks for each write to be durable (FUA), and passes no flush on. */
  obstacle?: Obstacle;
  /** Whether it passes discards on. */
  canTrim: boolean;
}

/** What is known about a mount. */
interface MountFacts {
  mode: FrontMode;
  hasDirectIo: boolean;
  /** Ids of the served peers that need flushes. */
  slowPeers: readonly string[];
}

/**
 * For QEMU 10.0, 10.1 and 10.2, the first release with the fix "fuse: Copy write buffer content before polling" (commit a3fcbca0ef, which
 * 11.0.0 has too), by the announcements of the stable releases.
 */
const FIRST_FIXED_PATCH = [9, 5, 2];
/** From this last number on, a version of QEMU is a snapshot or a candidate of the next series. */
const FIRST_UNRELEASED_PATCH = 50;

const REFUSES_FLAG = "does not support synchronous files (chattr +S) or holes";

/** The holder's own image cannot be prepared for the one-trip path. */
export const SLOW_IMAGE: Obstacle = { reason: `the file system of its node ${REFUSES_FLAG}` };
/** FUSE cannot be limited to one write at a time. */
export const NO_FUSE_CONTROL: Obstacle = {
  reason:
    "its node's QEMU needs one write at a time, and that limit cannot be set in the fusectl file system",
};

/** Returns the obstacle that a peer is if it has declined the one-trip path. */
export function slowPeer(peerId: string): Obstacle {
  return { peerId, reason: `a mirror has a file system that ${REFUSES_FLAG}` };
}

/** Returns why the daemon that prints this for `--version` must get one write at a time; undefined if its version is safe. */
export function versionObstacle(output: string): Obstacle | undefined {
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

/** Returns the path of a mount. */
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
