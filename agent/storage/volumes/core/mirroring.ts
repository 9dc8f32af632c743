/**
 * Functions that read the state of a volume's mirrors from its register, the volume's replicated state. The
 * updates that change this state are in agent/storage/mirrors/core.
 *
 * @module
 */
import { cannot, type RuntimeError } from "../../../../runtime/lib/errors.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { divergedFrom } from "../../../../runtime/volumes/names.ts";
import type { NodeReach } from "./node_reach.ts";
import {
  hasLiveMajority,
  type MirrorCopy,
  type Mirroring,
  type Register,
  type VolumeSettings,
} from "./register.ts";
import {
  chosenCopiesOf,
  COPIES_WITH_SPARE,
  copiesFor,
  DEFAULT_MIN_COPIES,
  hasDefaultMinimum,
} from "./spare.ts";

/** File name of the disk image inside a volume that preserves an outdated or diverged mirror. */
export const KEPT_FILE = "ext4.img";

/** The value of `limitBytes` for a volume without a configured size. */
export const NO_LIMIT = Number.MAX_SAFE_INTEGER;

/** The mirror settings and state of a volume that is a plain directory without mirrors. */
export const PLAIN: Mirroring = {
  wanted: 1,
  requested: 0,
  sizeBytes: 0,
  copies: [],
  isClean: false,
  sinceEpoch: 0,
  comparedAtMs: 0,
  differingBlocks: 0,
  isNearlyFull: false,
  isDamaged: false,
};

/** Returns only the settings of a volume, without the state of its copies. */
export function settingsOf(mirroring: VolumeSettings): VolumeSettings {
  return {
    wanted: mirroring.wanted,
    defaultsFor: mirroring.defaultsFor,
    snapshots: mirroring.snapshots,
    requested: mirroring.requested,
    minCopies: mirroring.minCopies,
    requestedMin: mirroring.requestedMin,
    sizeBytes: mirroring.sizeBytes,
    limitBytes: mirroring.limitBytes,
  } satisfies Record<keyof VolumeSettings, unknown>;
}

/**
 * Returns the copies of a volume's disk image, or an empty list if the volume is stored as a plain directory.
 */
export function copiesOf(register: Register | undefined): MirrorCopy[] {
  return register?.mirroring?.copies ?? [];
}

/**
 * Returns the mirrors that a running restore has created for the restored disk image. They are not yet copies
 * of the volume.
 */
export function stagedOf(register: Register): MirrorCopy[] {
  return register.mirroring?.staged ?? [];
}

/** Reports whether a volume's data is in a disk image, with or without mirrors, and not in a plain directory. */
export function hasImage(register: Register | undefined): register is Register & { mirroring: Mirroring } {
  return copiesOf(register).length > 0;
}

/**
 * Reports whether a volume with these settings must be stored as a disk image, because it should have mirrors
 * or snapshots.
 */
export function wantsImage(
  { wanted, snapshots = false }: Pick<Mirroring, "wanted" | "snapshots"> = PLAIN,
): boolean {
  return wanted > 1 || snapshots;
}

/**
 * Returns whether a volume is configured to have no mirrors, and is a disk image only to support snapshots.
 * It has a second copy only during a move, and never fails over to that copy.
 */
export function isSingleImage(register: Register | undefined): boolean {
  return hasImage(register) && register.mirroring.wanted === 1 && wantsImage(register.mirroring);
}

/**
 * Returns whether a volume is a disk image that is configured without mirrors, and has no leftover mirror
 * either. Like a plain directory, it can then be used without a majority.
 */
export function isSoleCopy(register: Register): boolean {
  return isSingleImage(register) && copiesOf(register).length === 1;
}

/** Returns whether a volume is mirrored, even if it has only one copy at the moment. */
export function isMirrored(register: Register | undefined): boolean {
  return hasImage(register) && !isSingleImage(register);
}

/**
 * Returns whether a volume has no configured size, and so grows as long as the disks of its copies have
 * space.
 */
export function growsByItself({ mirroring }: Pick<Register, "mirroring">): boolean {
  return mirroring?.limitBytes === NO_LIMIT;
}

/** Returns the current capacity of a volume as its users see it, in bytes. */
export function capacityOf({ sizeBytes, limitBytes }: Pick<Mirroring, "sizeBytes" | "limitBytes">): number {
  return Math.min(sizeBytes, limitBytes || sizeBytes);
}

/** Returns the in-sync copies other than the primary's. */
export function mirrorsInSync(register: Register): MirrorCopy[] {
  return copiesOf(register).filter(({ id, isInSync }) => isInSync && id !== register.copyId);
}

/**
 * Returns the number of copies that must have a write before it is acknowledged: at least 1, and at most the
 * volume's number of copies.
 */
export function minCopiesOf(register: Pick<Register, "mirroring"> | undefined): number {
  const { wanted, minCopies } = register?.mirroring ?? PLAIN;
  return Math.min(wanted, minCopies || 1);
}

/** Returns whether enough copies of a volume are in sync for writes to be acknowledged. */
export function hasMinCopies(register: Register): boolean {
  return mirrorsInSync(register).length + 1 >= minCopiesOf(register);
}

/**
 * Returns the message that explains why a volume with only `count` usable copies accepts no writes, and how
 * to fix that.
 */
export function shortage(register: Register, count: number): string {
  return `it has only ${count} of the ${minCopiesOf(register)} copies that min_copies requires; ` +
    `fix that, add a node, or run "${commandLine`hypercore volume set ${register.name} --min-copies ${count}`}"`;
}

/** Returns the warning for a volume whose `min_copies` is lowered to `count`, because no more copies are possible. */
export function loweredWarning(register: Register, count: number): string {
  const { name } = register;
  const before = minCopiesOf(register);
  const remedy = hasDefaultMinimum(register.mirroring)
    ? `add a node or free space, and it rises again once ${COPIES_WITH_SPARE} copies are in sync`
    : `add nodes, then run "${commandLine`hypercore volume set ${name} --min-copies ${before}`}"`;
  return `min_copies of volume ${name} is LOWERED from ${before} to ${count}, because too few nodes can store a copy; ${remedy}`;
}

/** Returns the error for a restore that would lower a volume's default minimum without consent. */
export function loweringRefusal(name: string, cause: string): RuntimeError {
  const reason = `${cause}. Free space or add a node, or accept with "hypercore backup restore --yes" that ` +
    "min_copies falls to 1 until there is room, so that one node's failure can lose confirmed writes";
  return cannot(`restore volume "${name}"`, "precondition", reason, { tag: "lower-minimum" });
}

/** Returns a {@linkcode loweredWarning} for each volume whose `min_copies` has fallen since its state `before`. */
export function loweredSince(
  before: readonly Register[],
  records: { get(id: string): Register | undefined },
): string[] {
  return before.flatMap((register) => {
    const count = minCopiesOf(records.get(register.id) ?? register);
    return count < minCopiesOf(register) ? loweredWarning(register, count) : [];
  });
}

/**
 * Returns whether a node's copy of a mirrored volume is in sync, which means that it has every acknowledged
 * write.
 */
export function isInSyncOn(register: Register, nodeId: string): boolean {
  return copiesOf(register).some((copy) => copy.isInSync && copy.nodeId === nodeId);
}

/**
 * The state of a copy as shown to operators. An `unconfirmed` copy was in sync, but this node cannot tell
 * whether it still is. A copy that is `too slow` was dropped for that, and waits for its next resync.
 */
export type MirrorState = "in sync" | "catching up" | "too slow" | "missing" | "unconfirmed";

/**
 * Returns the state of a volume's copy, as far as this node can know.
 */
export function mirrorState(
  { isInSync, isSlow, nodeId }: MirrorCopy,
  { register, reach }: { register: Register; reach: NodeReach },
): MirrorState {
  const isLive = (id: string) => reach(id) !== "away";
  if (!isLive(nodeId)) return "missing";
  if (!isInSync) return isSlow ? "too slow" : "catching up";
  // Trust the volume's known state only if a majority of its voters, or every in-sync copy, is reachable.
  // Otherwise the unreachable nodes may have continued with another copy.
  const isCurrent = hasLiveMajority(register, isLive) ||
    copiesOf(register).every((copy) => !copy.isInSync || isLive(copy.nodeId));
  return isCurrent && reach(nodeId) === "well" ? "in sync" : "unconfirmed";
}

/** Returns a message if fewer copies of a volume are reachable and in sync than configured. */
export function mirrorProblem(register: Register, reach: NodeReach): string | undefined {
  const { mirroring } = register;
  if (mirroring === undefined || mirroring.wanted === 1) return undefined;
  const { wanted, copies } = mirroring;
  if (copies.length === 0) return "it is not mirrored yet";
  const others = copies.flatMap((copy) => {
    const state = mirrorState(copy, { register, reach });
    return state === "in sync" ? [] : `, ${copy.nodeName} is ${state}`;
  });
  const good = copies.length - others.length;
  return good < wanted ? `it has ${good} of ${wanted} copies in sync${others.join("")}` : undefined;
}

/**
 * Returns whether a volume is getting its first mirror: it has never had one in sync, and is being converted
 * or copied to a live node.
 */
export function isInFirstSync(register: Register, reach: NodeReach): boolean {
  if (!register.mirroring?.awaitsFirstMirror || minCopiesOf(register) > 1) return false;
  if (reach(register.holder) !== "well") return false;
  const copies = copiesOf(register);
  return copies.length === 0 ||
    copies.some((copy) => mirrorState(copy, { register, reach }) === "catching up");
}

/**
 * Returns an alert if a volume that should be mirrored has at most one reachable in-sync copy, or too few to
 * accept writes.
 */
export function copyAlarm(
  register: Register,
  reach: NodeReach,
): { text: string; remedy: string } | undefined {
  const text = mirrorProblem(register, reach);
  const minCopies = minCopiesOf(register);
  const count =
    copiesOf(register).filter((copy) => mirrorState(copy, { register, reach }) === "in sync").length;
  if (text === undefined || count >= Math.max(2, minCopies)) return undefined;
  return {
    text: minCopies > 1 ? `${text}; writes need ${minCopies}` : text,
    remedy: `unless "hypercore volume list" shows a copy catching up, bring a node back or add one`,
  };
}

/**
 * Returns a warning if a workload requests a number of copies that its volumes will not get.
 *
 * That happens if `hypercore volume set` has changed the number, and the workload still requests what it
 * requested before. An unchanged request is ignored, because it looks the same as a restart, which must not
 * undo `volume set`.
 */
export function overriddenCopies(
  volumes: readonly Register[],
  { volumeCopies: copies = 0, volumeMinCopies = 0 }: { volumeCopies?: number; volumeMinCopies?: number },
): string | undefined {
  // A volume that has what the defaults would give it counts too, because version 0.5.0 drops `defaultsFor`.
  const fulfills = (mirroring: Mirroring) =>
    chosenCopiesOf(mirroring) === copies ||
    (mirroring.wanted === copiesFor({ copies, minCopies: volumeMinCopies }).wanted &&
      mirroring.minCopies === DEFAULT_MIN_COPIES);
  const overridden = volumes.find(({ holder, mirroring }) =>
    holder !== "" && copies > 0 && mirroring?.requested === copies && !fulfills(mirroring)
  );
  if (overridden === undefined) return overriddenMinimum(volumes, volumeMinCopies);
  const { name } = overridden;
  const wanted = chosenCopiesOf(overridden.mirroring);
  const state = wanted === 1 ? "is NOT mirrored" : `keeps ${wanted} copies`;
  return `volume ${name} ${state}, because an earlier "${commandLine`volume set --copies ${wanted}`}" overrides copies=${copies}; ` +
    `to change that, run "${commandLine`hypercore volume set ${name} --copies ${copies}`}"`;
}

function overriddenMinimum(volumes: readonly Register[], minCopies: number): string | undefined {
  const lowered = volumes.find((each) =>
    each.holder !== "" && each.mirroring?.requestedMin === minCopies && minCopiesOf(each) < minCopies
  );
  return lowered &&
    `min_copies of volume ${lowered.name} stays ${minCopiesOf(lowered)}, because it was lowered; ` +
      `to change that, run "${commandLine`hypercore volume set ${lowered.name} --min-copies ${minCopies}`}"`;
}

/** The remedy for a copy that cannot keep up with a volume's writes. */
export const SPEED_UP = "give the slow copy a faster link or disk";
const DAMAGED = "its file system is damaged, and mounted read-only";
const REPAIR = "docs/guides/mirrors.md explains the repair";
/** The warning for a volume whose file system cannot be repaired automatically. */
export const DAMAGE_WARNING = `${DAMAGED}; ${REPAIR}`;

/** A problem of a mirrored volume that needs an operator. */
export interface MirrorFault {
  /** Identifies the kind of problem. The webhook stores and sends it. */
  aspect: string;
  text: string;
  remedy: string;
}

/** Returns one sentence for each of a volume's {@linkcode mirrorFaults}. */
export function mirrorWarnings(register: Register): string[] {
  return mirrorFaults(register).map(({ text, remedy }) => `${text}; ${remedy}`);
}

export function mirrorFaults(register: Register): MirrorFault[] {
  if (!hasImage(register)) return [];
  const { differingBlocks, isNearlyFull, isDamaged } = register.mirroring;
  const remedy = growsByItself(register)
    ? "it grows when all its copies are in sync and their disks have more free space"
    : `run "${commandLine`hypercore volume set ${register.name} --size SIZE`}"`;
  const slow = mirrorsInSync(register).filter(({ isSlow }) => isSlow).map(({ nodeName }) => nodeName);
  return [
    ...slow.length > 0
      ? [{
        aspect: "its writes wait for a slow copy",
        text: `its writes wait for seconds, because ${slow.join(" and ")} cannot keep up`,
        remedy: SPEED_UP,
      }]
      : [],
    ...isDamaged ? [{ aspect: DAMAGED, text: DAMAGED, remedy: REPAIR }] : [],
    ...differingBlocks > 0
      ? [{
        aspect: "its copies differ in N blocks",
        text: `its copies differ in ${differingBlocks} blocks`,
        remedy: REPAIR,
      }]
      : [],
    ...isNearlyFull ? [{ aspect: "it is nearly full", text: "it is nearly full", remedy }] : [],
  ];
}

/**
 * Returns an alert if the volume `name` holds a diverged copy of another volume, which may contain writes
 * that the other volume lacks. The alert lasts until the volume `name` is removed.
 */
export function divergence(name: string): { text: string; remedy: string } | undefined {
  const origin = divergedFrom(name);
  return origin === undefined ? undefined : {
    text:
      `it is a diverged copy of volume "${origin}": one of the two was damaged or rolled back to a snapshot, and some data may exist only here`,
    remedy:
      `take what you need from its ${KEPT_FILE} (docs/guides/mirrors.md shows how), then delete it with "${commandLine`hypercore volume remove ${name}`}"`,
  };
}
