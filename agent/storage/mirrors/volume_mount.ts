import { Mutex } from "async-mutex";
import { AbortScope, allDone } from "../../../runtime/lib/async.ts";
import { reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import {
  type BlockCopy,
  type DataPath,
  FileSystemError,
  type Lag,
  type Peer,
  PeerError,
  type PrimaryState,
} from "../../../runtime/mirror/contract.ts";
import type { MountIdentity } from "../../../runtime/mirror/stamp.ts";
import { callPeer } from "../../../runtime/mirror/peer_link.ts";
import {
  copiesOf,
  growsByItself,
  hasImage,
  isSingleImage,
  isSoleCopy,
  minCopiesOf,
  mirrorsInSync,
} from "../volumes/core/mirroring.ts";
import type { MirrorCopy, Register, Update } from "../volumes/core/register.ts";
import { restoreNotice } from "../volumes/restores.ts";
import { randomId } from "../volumes/vote_store.ts";
import { type MirrorContext, refusal } from "./context.ts";
import { hasRepeatedError, isDisputed, isErrorOnRecord } from "./core/disputes.ts";
import {
  type Effect,
  join,
  mirrorsToKeep,
  mount,
  type Procedure,
  type Result,
  shrinkInSync,
  unmount,
} from "./core/protocol.ts";
import { SlowMirrors } from "./core/slow_mirrors.ts";
import { amend, isPrimary, type Primary, recordError, removeCopy } from "./core/steps.ts";
import { StallVerdicts, witnessesOf } from "./core/verdict.ts";
import { Fetch, makeBlank, NoSpaceError } from "./fetch.ts";
import { Journaling } from "./journaling/mod.ts";
import { askAge, faultsOf } from "./mirror_ages.ts";
import { VolumeDirectory } from "./volume_directory.ts";
import { askWitnesses } from "./witness.ts";

/** Time without a response after which a mirror counts as failed, in milliseconds. */
const STALL_MS = 2_500;
/**
 * How long a mount waits for a full comparison with a mirror if the volume could be mounted without that
 * mirror, in milliseconds. This is enough for a small volume.
 */
const FULL_PASS_MS = 1_000;
/**
 * Time after which a mount continues without a slow or unresponsive mirror that it does not need, in
 * milliseconds.
 */
const SLOW_MIRROR_MS = 5_000;
/** Number of failed mounts in a row after which a volume is mounted without giving space back. */
const MAX_FAILED_TRIMS = 2;
/** Delay before retrying a mount that failed because there were too few copies, in milliseconds. */
const REMOUNT_MS = 3_000;
/** Delay before retrying a mount that failed for lack of disk space, in milliseconds. */
const NO_SPACE_MS = 30_000;
/**
 * When writes stall with several mirrors, the primary reconnects to all of them to find the faulty one. If
 * writes stall again within this many milliseconds, it counts all of them as failed instead.
 */
const REOPEN_MS = 15_000;

const REPLACED = "it no longer belongs to this node";

/** Thrown if a volume cannot accept writes until it has more usable copies. */
export class CopiesMissingError extends RuntimeError {}

/**
 * Mounts a volume on its primary, and changes its set of mirrors. It performs the effects that the procedures
 * in `core/protocol.ts` yield.
 */
export class VolumeMount {
  readonly name: string;
  readonly primary: Primary;
  readonly directory: VolumeDirectory;
  readonly journaling: Journaling;
  readonly slowMirrors = new SlowMirrors();
  /**
   * The mirror whose resync the mount is waiting for because of `min_copies`, with its progress from 0 to 1.
   */
  filling: { mirror: MirrorCopy; ratio: number; canceled: AbortController } | undefined;
  /**
   * Set while this node is copying a mirror's data to its own copy of the volume, before it mounts the
   * volume.
   */
  fetching: Fetch | undefined;
  /**
   * How writes are replicated to the mirrors, and why that method was chosen. Set while the volume is
   * mounted. If the reason concerns a mirror, it names that mirror's node.
   */
  dataPath: DataPath | undefined;
  /** Whether mounts first give the space of deleted files back to the disks, until one has succeeded in that. */
  trimsNext = false;
  /** While the volume has too few usable copies: why each of the others is unusable, by copy id. */
  faults: ReadonlyMap<string, string> | undefined;
  readonly #replace: (ids: string[]) => Promise<void>;
  readonly #movePeer: () => string | undefined;
  readonly #context: MirrorContext;
  readonly #first: Register;
  readonly #turn = new Mutex();
  /** Set while the volume is mounted. The unmount aborts it. */
  #mounted: AbortController | undefined;
  /**
   * Whether mounting the volume or changing its set of mirrors has failed halfway. Writes may then be blocked
   * until a later attempt succeeds.
   */
  #isUnfinished = false;
  /**
   * Whether this agent has seen this node's copy of the volume receive current data. That proves that the
   * copy was not rolled back to an older snapshot of the disk.
   */
  #isUninterrupted = false;
  #hasAnnouncedFetch = false;
  /** Number of mounts with {@linkcode trimsNext} that have failed since the last successful mount. */
  #failedTrims = 0;
  /** See {@linkcode limitImage}. */
  #imageBytes = Infinity;
  /** Aborted when another copy becomes the primary. See {@linkcode endTerm}. */
  #term = new AbortController();
  /**
   * The error of the latest mount attempt if it failed for too few copies or lack of space, and when to
   * retry.
   */
  #refused: { error: Error; minCopies: number; untilMs: number } | undefined;
  /**
   * Set while in-sync mirrors are not responding. Holds the answers so far from third nodes, which were asked
   * whether the fault lies with this node or with the mirrors.
   */
  #suspicion: StallVerdicts | undefined;
  /**
   * If writes are stalled, the primary reconnects to all mirrors to find the one at fault. This is the
   * earliest time at which it may do so again, in monotonic milliseconds.
   */
  #reopenAtMs = 0;

  /**
   * `value` is the volume's replicated state. `replace` adds new copies of the volume in place of those with
   * the given ids. `movePeer` returns the id of the other node of a move, whose copy stays even if it is slow.
   */
  constructor(
    context: MirrorContext,
    { value, replace, movePeer }: {
      value: Register;
      replace: (ids: string[]) => Promise<void>;
      movePeer: () => string | undefined;
    },
  ) {
    this.#context = context;
    this.#replace = replace;
    this.#movePeer = movePeer;
    this.#first = value;
    this.name = value.name;
    this.primary = { holder: value.holder, copyId: value.copyId };
    this.directory = new VolumeDirectory(value.name, context);
    this.journaling = new Journaling(context, value.name);
  }

  /** The latest known replicated state of the volume. */
  get value(): Register {
    return this.#context.registers.records.get(this.#first.id) ?? this.#first;
  }

  /** This node's copy of the volume. Throws `not-found` if its file is missing. */
  get copy(): BlockCopy {
    return this.#context.files.get(this.primary.copyId);
  }

  get isOpen(): boolean {
    return this.#mounted !== undefined;
  }

  /** Returns whether the kernel has the file system mounted, which it also has just before and after {@linkcode isOpen}. */
  async isMounted(): Promise<boolean> {
    if (this.isOpen) return true;
    return await this.#context.files.has(this.primary.copyId) &&
      await this.copy.primary.fileSystem() !== undefined;
  }

  /**
   * Whether the volume should fail over to a mirror. True if this node has spent a long time copying the data
   * back from a mirror before it can mount the volume, and enough mirrors are in sync to serve the volume
   * without this node.
   */
  get shouldFailOver(): boolean {
    const { fetching, value } = this;
    return fetching !== undefined && performance.now() - fetching.sinceMs > FULL_PASS_MS &&
      mirrorsInSync(value).length >= minCopiesOf(value) && !hasRepeatedError(value);
  }

  /**
   * Returns a scope that aborts when the current mount ends or the agent stops. Throws `unavailable` if the
   * volume is not mounted.
   */
  whileOpen(signal?: AbortSignal): AbortScope {
    if (this.#mounted === undefined) throw this.#unavailable("it is not mounted");
    return new AbortScope([this.#mounted.signal, this.#context.signal, signal]);
  }

  peer(mirror: MirrorCopy): Peer {
    return this.#context.nodes.peer(mirror, this.value);
  }

  /**
   * Applies `update` to the volume's replicated state, and returns the result. Throws `unavailable` without a
   * majority, or if this node is no longer the volume's primary.
   */
  async change(update: Update): Promise<Register> {
    const term = this.#term.signal;
    const withinTerm: Update = (current) => term.aborted ? undefined : update(current);
    const value = await this.#context.registers.change(this.value, withinTerm);
    if (term.aborted || !isPrimary(this.primary, value)) throw this.#unavailable(REPLACED);
    return value;
  }

  /**
   * Makes the running changes and procedures fail, and cancels a fetch or fill. What they know about the copies
   * is outdated, even if the volume returns to this copy. A mount would otherwise record an old version in the
   * lineage, and all copies would count as diverged after a crash. With `isFinal`, later changes and procedures
   * fail too, because another object will mount the volume.
   *
   * Does nothing while this copy is still the primary, because a clean unmount needs a change.
   */
  endTerm({ isFinal }: { isFinal: boolean }): void {
    if (isPrimary(this.primary, this.value)) return;
    this.#term.abort(this.#unavailable(REPLACED));
    this.#cancelCopying(REPLACED);
    if (!isFinal) this.#term = new AbortController();
  }

  /**
   * Makes the volume's data available in its directory. This mounts the volume, adopts a previous agent's
   * mount, or completes a conversion to a plain directory. Does nothing if `isWanted`, which is called under
   * the lock, returns false. `isPromoted` means that a majority has just made this copy the primary.
   */
  async open(isWanted = () => true, { isPromoted = false } = {}): Promise<void> {
    const { files } = this.#context;
    const { directory, primary } = this;
    if (this.isOpen) return;
    await this.#turn.runExclusive(async () => {
      if (this.isOpen || !isWanted()) return;
      // If the machine was reverted to a disk snapshot from before the volume became a disk image, the volume
      // looks like a plain directory. In that case, mark the directory as mirrored again.
      if (
        hasImage(this.value) && isPrimary(primary, this.value) && await directory.isPlain(primary.copyId)
      ) {
        await directory.mark();
      }
      if (!await directory.isMarkedAsMirrored()) return;
      if (!await files.has(primary.copyId)) await this.#adoptImage();
      const found = await this.#find();
      if (found === "broken") throw this.#unavailable("its mount has failed");
      if (found === "unmounted") {
        await directory.dropMountPoint();
        const continued = await this.#continuedMount();
        // Before mounting, confirm with a majority of the voters that this node is still the volume's
        // primary, by proposing an empty change to the volume's replicated state. If the volume no longer has
        // a disk image, remove the local copy.
        if (!hasImage(isPromoted || continued ? this.value : await this.change(amend(primary, {})))) {
          await directory.unmark();
          return await files.remove(primary.copyId);
        }
        if (await files.has(primary.copyId)) await directory.dropPlain();
        await (continued ? this.#mountCopy([], continued) : this.#mount());
      }
      this.#isUninterrupted = true;
      await this.copy.primary.bind(directory.data);
      await this.#readDataPath();
      this.#mounted = new AbortController();
      await this.applySettings();
    });
  }

  /**
   * Returns whether a previous agent process has left the volume only partly mounted, so that this agent
   * cannot take the mount over. {@linkcode abort} removes such a mount.
   */
  isBroken(): Promise<boolean> {
    return this.#turn.runExclusive(async () =>
      await this.directory.isMarkedAsMirrored() && await this.#find() === "broken"
    );
  }

  /**
   * Flushes the kernel's cache to all in-sync copies. Waits as long as the flush makes progress, and
   * otherwise throws `unavailable`.
   */
  async flush(signal?: AbortSignal): Promise<void> {
    if (!this.isOpen) return;
    using scope = this.whileOpen(signal);
    await this.copy.primary.flush(scope.signal).catch((error) => {
      throw refusal(this.name, { action: "flush", reason: reasonOf(error), code: "unavailable" });
    });
  }

  /**
   * Unmounts an unused volume, and runs `next` before anything can mount it again. Throws rather than lose a
   * write. Call {@linkcode flush} first, because a failing mirror cannot be dropped during the unmount.
   * `check` is called under the lock, and can throw to cancel.
   */
  close({ check, next }: { check?: () => void; next?: () => Promise<unknown> } = {}): Promise<void> {
    this.#cancelCopying();
    return this.#turn.runExclusive(async () => {
      // The volume may be mounted although this object has not mounted it, for example after a restart of the
      // agent or a failed unmount.
      const isMounted = this.isOpen ||
        (await this.directory.isMarkedAsMirrored() && await this.#find() !== "unmounted");
      check?.();
      // If the volume has no mirrors, unmount it without updating its replicated state. That state then still
      // describes a mounted volume, so this node can mount it again without a majority of nodes.
      if (isMounted) {
        await (isSoleCopy(this.value)
          ? this.#perform({ kind: "unmount" })
          : this.#run(unmount(this.primary)));
      }
      await next?.();
    });
  }

  /** Force-unmounts the volume. Processes that still use it get I/O errors. */
  abort(): Promise<void> {
    this.#cancelCopying();
    return this.#turn.runExclusive(async () => {
      this.#endMount();
      await this.#context.files.abortMount(this.primary.copyId);
      if (await this.directory.isMarkedAsMirrored()) await this.directory.dropMountPoint();
    });
  }

  /** Like {@linkcode abort}, for a volume whose data is still needed. Records that it may have lost writes. */
  async force(): Promise<void> {
    // Do not wait for the record, because this node's disk may hang.
    if (await this.isMounted()) void this.#context.writeLosses.noteForcedUnmount(this.#first.id);
    await this.abort();
  }

  /**
   * Checks that the volume's writes reach its mirrors, and drops the mirrors that have failed. Returns the
   * replication state that it found, or undefined if the volume is not mounted.
   *
   * Throws if writes are still blocked afterwards. It does not throw if a witness (another node that was
   * asked about the fault) has told this node to wait.
   */
  async dropFailedMirrors(): Promise<PrimaryState | undefined> {
    const { state, drop } = await this.#turn.runExclusive(() => this.#checkMirrors());
    // Ask other nodes whether the stalled mirrors may be dropped. Do this outside the volume's lock, so that
    // an unmount need not wait for their answers.
    if (drop !== undefined && await this.#mayDropMirrors({ needsGrace: drop.kept.length === 0 })) {
      await this.#turn.runExclusive(async () => {
        if (!this.isOpen || this.value.epoch !== drop.epoch) return;
        await this.#run(shrinkInSync(this.primary, drop.kept), { isCleared: drop.kept.length === 0 });
      });
    }
    return state;
  }

  /**
   * Continues without the mirror on a node that has asked for this, so no witness is needed. Returns false,
   * and changes nothing, if `min_copies` requires that mirror.
   */
  dropMirrorOn(nodeId: string): Promise<boolean> {
    return this.#turn.runExclusive(async () => {
      const mirrors = mirrorsInSync(this.value);
      const kept = mirrors.filter((mirror) => mirror.nodeId !== nodeId).map(({ id }) => id);
      if (!this.isOpen || kept.length === mirrors.length) return true;
      if (kept.length + 1 < minCopiesOf(this.value)) return false;
      await this.#run(shrinkInSync(this.primary, kept), { isCleared: kept.length === 0 });
      return true;
    });
  }

  /**
   * If there are several mirrors, makes them track recent writes, so that a failover need not compare all
   * their data.
   */
  async trackWrites(): Promise<void> {
    const mirrors = mirrorsInSync(this.value);
    if (!this.isOpen || mirrors.length < 2) return;
    using scope = this.whileOpen();
    await this.copy.primary.trackWrites(mirrors.map((each) => this.peer(each)), scope.signal);
  }

  /** Retries the writes that are blocked because this node's disk was full. */
  async retryWrites(): Promise<void> {
    await this.#turn.runExclusive(() =>
      this.#run(shrinkInSync(this.primary, mirrorsInSync(this.value).map(({ id }) => id)))
    );
  }

  /**
   * Removes a copy from the volume's replicated state, and immediately stops replicating writes to it.
   * Otherwise writes would hang once the copy's node closes its NBD export. `wanted` is the number of copies for
   * which the removal was planned; if the volume should have more by now, the copy stays.
   */
  async remove(id: string, { wanted = Infinity } = {}): Promise<void> {
    const removal = removeCopy(this.primary, id);
    const update: Update = (current) =>
      (current.mirroring?.wanted ?? 1) > wanted ? undefined : removal(current);
    const inSync = () => mirrorsInSync(this.value).map(({ id }) => id);
    // If the volume is not mounted or the copy is not in sync, no writes go to the copy, so just remove it
    // from the volume's register (its replicated state). Do not take the lock here: a mount in progress calls
    // this method while holding the lock.
    if (!this.isOpen || !inSync().includes(id)) return void await this.change(update);
    await this.#turn.runExclusive(async () => {
      await this.change(update);
      if (this.isOpen && !inSync().includes(id)) await this.#run(shrinkInSync(this.primary, inSync()));
    });
  }

  /**
   * Adds a mirror that has finished its resync to the volume's in-sync copies. Returns false if it has missed
   * writes since the resync, which happens when another mirror is added first. `signal` must be the signal of
   * the resync's {@linkcode whileOpen} scope.
   */
  join(mirror: MirrorCopy, signal: AbortSignal): Promise<boolean> {
    return this.#turn.runExclusive(async () => {
      signal.throwIfAborted();
      if (!this.copy.primary.hasResynced(mirror.id)) return false;
      if (await this.#run(join(this.primary, mirror))) return true;
      throw this.#unavailable("a mirror has failed");
    });
  }

  /**
   * Enlarges the volume's disk images on all nodes to the size in the volume's replicated state. Returns
   * false if the file system can grow only at the next mount.
   */
  async grow(): Promise<boolean> {
    // Check that all mirrors respond before changing any. Growing the volume replaces each mirror's NBD
    // export. If that succeeded for only some mirrors, writes would be blocked until the others were updated
    // or dropped.
    const { nodes, signal } = this.#context;
    const asked = mirrorsInSync(this.value);
    if (asked.length > 1) await allDone(asked.map((each) => nodes.room(each, signal)));
    return await this.#turn.runExclusive(async () => {
      const { value } = this;
      const mirrors = mirrorsInSync(value);
      try {
        return await this.copy.primary.grow(
          value.mirroring!.sizeBytes,
          mirrors.map((each) => this.peer(each)),
        );
      } catch (error) {
        if (error instanceof PeerError && mirrors.length > 1) {
          await this.#run(shrinkInSync(this.primary, mirrors.map(({ id }) => id)));
        }
        throw error;
      }
    });
  }

  /**
   * Applies those of the volume's stored settings that take effect without converting the volume, such as its
   * size limit.
   */
  async applySettings(): Promise<void> {
    const { store } = this.#context;
    const isSingle = isSingleImage(this.value);
    const stored = await store.get(this.name);
    await this.#applyLimits().catch((error) => {
      if (growsByItself(this.value)) return;
      this.#context.note(`volume "${this.name}" can exceed its size: ${reasonOf(error)}`, this.name);
    });
    if (stored && isSingle !== Boolean(stored.isSingle)) await store.mark(this.name, "single", isSingle);
  }

  /** Limits the space that each copy may take on its disk. The limit also holds for later mounts. */
  async limitImage(imageBytes: number): Promise<void> {
    if (imageBytes === Infinity && this.#imageBytes === Infinity) return;
    this.#imageBytes = imageBytes;
    await this.#applyLimits();
  }

  /** Applies the limits to the mounted file system, which may have grown larger before its size was set. */
  async #applyLimits(): Promise<void> {
    const filesBytes = this.value.mirroring!.limitBytes || Infinity;
    if (this.isOpen) await this.copy.primary.limit({ filesBytes, imageBytes: this.#imageBytes });
  }

  /**
   * Ensures that writes go to exactly those mirrors that the volume's replicated state lists as in sync, and
   * drops mirrors that have failed. If a witness node must first agree to dropping unresponsive mirrors,
   * returns that pending change as `drop`.
   */
  async #checkMirrors(): Promise<{ state?: PrimaryState; drop?: { epoch: number; kept: string[] } }> {
    if (!this.isOpen) return {};
    const state = await this.copy.primary.check(STALL_MS);
    if (state.kind === "read-only") await this.#recordError();
    if (state.kind !== "serving" && state.kind !== "no-back-end") return { state };
    if (state.kind === "serving" && state.isGuess && performance.now() >= this.#reopenAtMs) {
      // Reopen the NBD exports of all mirrors to find the faulty one. A mirror whose disk hangs cannot reopen
      // its export, so only that one is dropped.
      this.#reopenAtMs = performance.now() + REOPEN_MS;
      await this.#run(shrinkInSync(this.primary, state.peers));
      return { state };
    }
    const revoked = copiesOf(this.value).filter(({ nodeId }) => this.#context.nodes.isRevoked(nodeId));
    const failed = [...state.kind === "serving" ? state.stalled : [], ...revoked.map(({ id }) => id)];
    const slow = state.kind === "serving" && failed.length === 0 ? await this.#tooSlow(state.lags) : [];
    const kept = mirrorsToKeep(this.value, { served: state.peers, failed: [...failed, ...slow] });
    const needsBackEnd = state.kind === "no-back-end" || this.#isUnfinished;
    if (kept !== undefined && failed.length > revoked.length && this.#needsVerdict && !needsBackEnd) {
      return { state, drop: { epoch: this.value.epoch, kept } };
    }
    const retriesAll = needsBackEnd && kept?.length === 0 && this.#needsVerdict;
    // Update which mirrors receive the volume's writes. If no mirror responds and `retriesAll` is set,
    // reconnect to all of them instead of dropping them. An earlier change may have failed halfway, and left
    // their NBD exports closed.
    if (kept !== undefined || needsBackEnd) {
      await this.#run(shrinkInSync(this.primary, retriesAll ? state.peers : kept ?? state.peers));
    }
    this.#suspicion = this.faults = undefined;
    return { state };
  }

  /**
   * Records which mirrors have lagged in a probe. Returns those to drop, and postpones their resync. This asks no
   * witness, because the node behind a saturated link would blame this one.
   */
  async #tooSlow(lags: readonly Lag[] = []): Promise<string[]> {
    const { nodes, signal, log } = this.#context;
    const { slowMirrors, value, name: volume } = this;
    const nowMs = performance.now();
    slowMirrors.observe(lags, nowMs);
    const mirrors = mirrorsInSync(value);
    const slow = slowMirrors.dispensable(mirrors.map(({ id }) => id), {
      minCopies: minCopiesOf(value),
      nowMs,
    });
    const dropped = mirrors.filter(({ id, nodeId }) => slow.includes(id) && nodeId !== this.#movePeer());
    if (dropped.length === 0) return [];
    // If this node's own link loses packets, all mirrors must stay in sync to take over.
    const others = mirrors.filter((mirror) => !dropped.includes(mirror));
    const links = await Promise.allSettled(others.map(({ nodeId }) => nodes.requireGoodLink(nodeId, signal)));
    if (links.every(({ status }) => status === "rejected")) return [];
    for (const { id, nodeName } of dropped) {
      log.warn("dropping a mirror that is too slow for the writes", { volume, node: nodeName });
      slowMirrors.dropped(id, nowMs);
    }
    return dropped.map(({ id }) => id);
  }

  /**
   * Records in the volume's replicated state that this copy's file system has had an error, so that the
   * mirrors are not overwritten with this copy. Does nothing if the volume has no mirrors.
   */
  async #recordError(): Promise<void> {
    if (copiesOf(this.value).length > 1) await this.change(recordError(this.primary));
  }

  /**
   * Returns whether the file system has had an error that no agent recorded, for example because the machine
   * went down immediately.
   */
  async #hasUnrecordedError(): Promise<boolean> {
    if (isErrorOnRecord(this.value) || !await this.copy.primary.hasErrors()) return false;
    // Ignore the file system's error flag if this node was interrupted while copying the data from a mirror.
    // The superblock, and so the flag, then came from that mirror, and does not show an error on this node.
    return !(await this.copy.mirror.inspect()).stamp?.isIncomplete;
  }

  /**
   * Whether this node must ask another node (a witness) for permission before it serves the volume without
   * any mirror. Permission is needed if a mirror could meanwhile take over as the primary.
   */
  get #needsVerdict(): boolean {
    return witnessesOf(this.value).length > 0 &&
      mirrorsInSync(this.value).some(({ nodeId }) => !this.#context.nodes.isRevoked(nodeId));
  }

  /**
   * Asks other nodes (the witnesses) whether this node may drop its unresponsive mirrors. Throws
   * `unavailable` if none of them responds.
   */
  async #mayDropMirrors({ needsGrace }: { needsGrace: boolean }): Promise<boolean> {
    const suspicion = this.#suspicion ??= new StallVerdicts();
    const verdict = await askWitnesses(this.#context, this.value);
    if (verdict === undefined) {
      throw this.#unavailable("its mirror does not respond, and no majority is reachable");
    }
    this.#context.log.info("a mirror of a volume does not respond", { volume: this.name, verdict });
    return suspicion.allowsDrop(verdict, { nowMs: performance.now(), needsGrace });
  }

  /**
   * Throws `unavailable` if `update` would drop the volume's last in-sync mirrors without permission. Other
   * nodes must first confirm that the mirrors are at fault, and not this node's own network.
   */
  async #requireCleared(update: Update): Promise<void> {
    if (!this.#needsVerdict || mirrorsInSync(update(this.value) ?? this.value).length > 0) return;
    if (await this.#mayDropMirrors({ needsGrace: false })) return;
    throw this.#unavailable("its mirror does not respond, and this node's own network may be the cause");
  }

  /**
   * Lets a volume without mirrors be mounted without a majority of the nodes, by reusing the id and epoch of
   * its last mount. Returns these, or undefined if the volume's replicated state no longer records that
   * mount. A new id would have to be written to the replicated state, which needs a majority.
   */
  async #continuedMount(): Promise<MountIdentity | undefined> {
    if (!isSoleCopy(this.value)) return undefined;
    // Ask the reachable nodes that store the volume's replicated state whether this node has missed a change
    // of it. This needs no majority.
    await this.#context.registers.peek(this.value);
    const { value } = this;
    if (!isSoleCopy(value) || !isPrimary(this.primary, value)) return undefined;
    const { stamp } = await this.copy.mirror.inspect();
    const isContinued = stamp !== undefined && !stamp.isIncomplete &&
      stamp.mountId === value.mirroring!.lineage?.mountId;
    return isContinued ? { mountId: stamp.mountId, epoch: stamp.epoch } : undefined;
  }

  async #mount(): Promise<void> {
    const { nodes, note } = this.#context;
    const { restoredAtMs } = this.value;
    // Back off after a failed mount, because each attempt changes the volume's replicated state and may
    // compare whole copies.
    const refused = this.#refused;
    const minCopies = minCopiesOf(this.value);
    if (refused?.minCopies === minCopies && performance.now() < refused.untilMs) throw refused.error;
    if (await this.#hasUnrecordedError()) await this.#recordError();
    if (await this.#wasInterrupted()) void this.#context.writeLosses.noteFailure();
    // Find the nodes whose network links lose packets, and avoid their mirrors in the first attempt to mount.
    // A mirror that is needed for `min_copies` cannot be dropped later, so a bad link to it would block the
    // volume's writes.
    const lossy = minCopies > 1 && refused === undefined ? await this.#lossyNodes() : [];
    // The procedure first closes this copy's export, through which a new primary may be writing by now.
    if (!isPrimary(this.primary, this.value)) throw this.#unavailable(REPLACED);
    await this.#run(
      mount(this.primary, {
        isUsable: ({ nodeId }) => nodes.canStore(nodeId) && !lossy.includes(nodeId),
        newId: randomId,
      }),
    ).catch(async (error) => {
      if (error instanceof FileSystemError) await this.#recordError();
      if (error instanceof CopiesMissingError && minCopies > 1) {
        this.#refused = { error, minCopies, untilMs: performance.now() + REMOUNT_MS };
      } else if (error instanceof NoSpaceError) {
        this.#refused = { error, minCopies, untilMs: performance.now() + NO_SPACE_MS };
      }
      throw error;
    });
    this.#refused = undefined;
    if (![0, restoredAtMs].includes(this.value.restoredAtMs)) note(restoreNotice(this.value), this.name);
  }

  /** Returns whether the volume's latest mount, on any node, has ended without a clean unmount. */
  async #wasInterrupted(): Promise<boolean> {
    const mountId = this.value.mirroring!.lineage?.mountId;
    return Boolean(mountId) && (await this.copy.mirror.inspect()).stamp?.mountId === mountId;
  }

  /**
   * Returns the ids of the other live nodes that store or vote on this volume and whose links to this node
   * lose packets. Returns an empty list if all of these links lose packets, because the cause may then be
   * this node.
   */
  async #lossyNodes(): Promise<string[]> {
    const { nodes, signal } = this.#context;
    const { value } = this;
    const others = [...new Set([...copiesOf(value), ...value.voters].map(({ nodeId }) => nodeId))]
      .filter((id) => id !== value.holder && nodes.isLive(id));
    const checks = await Promise.allSettled(others.map((id) => nodes.requireGoodLink(id, signal)));
    const lossy = others.filter((_, index) => checks[index].status === "rejected");
    return lossy.length < others.length ? lossy : [];
  }

  async #fetch({ mirror, isOutdated }: Effect & { kind: "fetch" }): Promise<void> {
    const { note } = this.#context;
    if (!this.#hasAnnouncedFetch) {
      const age = isOutdated ? "was rolled back to older data" : "may lack the latest writes";
      const why = this.value.mirroring!.hasError ? "may be damaged" : age;
      note(
        `this node's copy of volume "${this.name}" ${why}, and is resynchronized from node "${mirror.nodeName}"`,
        this.name,
      );
    }
    this.#hasAnnouncedFetch = true;
    this.fetching = new Fetch(this.#context, { mount: this, mirror });
    try {
      await this.fetching.run({ isOutdated });
    } finally {
      this.fetching = undefined;
    }
    this.#isUninterrupted = true;
  }

  /**
   * Resyncs a mirror before the volume is mounted, if that is quick. Otherwise throws {@linkcode PeerError},
   * and the mirror is resynced while the volume is in use.
   */
  async #equalizeBriefly(mirror: MirrorCopy): Promise<void> {
    const { nodes, nodeId, ballast } = this.#context;
    const peer = this.peer(mirror);
    using scope = new AbortScope([], { timeoutMs: SLOW_MIRROR_MS });
    const { signal } = scope;
    try {
      await this.copy.primary.resync(peer, {
        bytesPerSecond: Infinity,
        fullPassMs: FULL_PASS_MS,
        onlyIfEqual: isDisputed(this.value, mirror.id),
        signal,
      });
    } catch (error) {
      // If this node's own disk caused the error, fail the mount instead of blaming the mirror. A blamed
      // mirror is marked as out of sync, and could then no longer take over the volume.
      if (!nodes.canStore(nodeId) || await ballast.isFull()) {
        throw this.#unavailable("the disk of its node is full or fails");
      }
      throw signal.aborted ? new PeerError(mirror.id, error) : error;
    }
  }

  /**
   * Brings a mirror up to date from the primary, because the volume needs more in-sync copies (`min_copies`)
   * before it can be mounted. There is no timeout, but a change of `min_copies` cancels this resync.
   */
  async #fill(mirror: MirrorCopy): Promise<void> {
    const minCopies = minCopiesOf(this.value);
    const canceled = new AbortController();
    const kind = mirror.isInSync ? "comparison" : "catch-up";
    using operation = this.#context.operations.begin(this.name, { kind, node: mirror.nodeName });
    const filling = this.filling = { mirror, ratio: 0, canceled };
    using scope = new AbortScope([this.#context.signal, canceled.signal]);
    try {
      const { allocatedBytes: dataBytes } = await this.copy.usage();
      operation.report({ doneBytes: 0, totalBytes: dataBytes });
      await callPeer(
        this.peer(mirror),
        (signal) => this.#context.nodes.requireSpace(mirror, { dataBytes, signal }),
        scope,
      );
      await this.copy.primary.resync(this.peer(mirror), {
        bytesPerSecond: Infinity,
        isOutdated: !mirror.isInSync,
        onlyIfEqual: isDisputed(this.value, mirror.id),
        dataBytes,
        onProgress: ({ doneBytes, totalBytes }) => {
          filling.ratio = doneBytes / Math.max(1, totalBytes);
          operation.report({ doneBytes, totalBytes });
          if (minCopiesOf(this.value) !== minCopies) {
            canceled.abort(this.#unavailable("its min_copies has changed"));
          }
        },
        signal: scope.signal,
      });
    } finally {
      this.filling = undefined;
    }
  }

  #cancelCopying(reason = "it was unmounted"): void {
    for (const each of [this.fetching?.canceled, this.filling?.canceled]) {
      each?.abort(this.#unavailable(reason));
    }
  }

  /**
   * Finishes replacing the volume's disk image, if the agent exited in the middle of that. The replacement
   * comes from a restore, or from copying a mirror's data ({@linkcode Fetch}).
   */
  async #adoptImage(): Promise<void> {
    const { store, files } = this.#context;
    const copy = (await store.get(this.name))?.copy;
    if (copy?.id === this.primary.copyId) await files.adopt(copy, store.path(this.name));
    const wasSetAside = mirrorsInSync(this.value).some(({ id }) => isDisputed(this.value, id));
    if (wasSetAside && !await files.has(this.primary.copyId)) await makeBlank(this.#context, this);
  }

  async #find(): Promise<PrimaryState["kind"]> {
    const hasFile = await this.#context.files.has(this.primary.copyId);
    return hasFile ? (await this.copy.primary.check(STALL_MS)).kind : "unmounted";
  }

  /**
   * Runs a procedure of the replication protocol, such as a mount, by performing the effects that it yields.
   * `isCleared` means that other nodes have already agreed that the last mirrors may be dropped. Throws if
   * the procedure returns a reason why writes must wait.
   */
  async #run<T>(procedure: Procedure<T>, { isCleared = false } = {}): Promise<T> {
    const term = this.#term.signal;
    const failures = new Map<string, string>();
    let step = procedure.next();
    while (!step.done) {
      if (step.value.kind === "change" && !isCleared) await this.#requireCleared(step.value.update);
      term.throwIfAborted();
      const result = await this.#perform(step.value).catch((error) => {
        if (!(error instanceof PeerError)) throw error;
        this.#context.log.warn("a mirror has failed", { volume: this.name, reason: reasonOf(error) });
        failures.set(error.peerId, error.reason);
        return { failedId: error.peerId };
      });
      step = procedure.next(result ?? {});
    }
    if (typeof step.value === "string") {
      // The volume has too few copies in sync. Ask other nodes (witnesses) whether this node or its mirrors
      // are at fault. If this node's network is the cause, the witnesses make a mirror take over.
      if (!isCleared && this.#needsVerdict) await askWitnesses(this.#context, this.value);
      const faults = this.faults = await faultsOf(this.#context, { mount: this, failures });
      const causes = copiesOf(this.value).filter(({ id }) => faults.has(id))
        .map(({ id, nodeName }) => `${nodeName}: ${faults.get(id)}`).join("; ");
      // The causes go between the state and its remedy.
      const { code, reason, action } = this.#unavailable(
        step.value.replace(/(?=;|$)/, () => causes && ` (${causes})`),
      );
      throw new CopiesMissingError(code, reason, { action });
    }
    this.#isUnfinished = false;
    this.#suspicion = this.faults = undefined;
    return step.value;
  }

  async #perform(effect: Effect): Promise<Result | void> {
    switch (effect.kind) {
      case "change":
        // Skip the update of the replicated state if the volume is mounted and has no mirrors. Such an update
        // can only come from replacing the local storage daemon, which does not concern other nodes.
        if (this.isOpen && isSoleCopy(this.value)) return { value: this.value };
        return { value: await this.change(effect.update) };
      case "inspect-own":
        return { own: { ...await this.copy.mirror.inspect(), isUninterrupted: this.#isUninterrupted } };
      case "inspect-mirrors": {
        const options = { value: this.value, shouldRetry: effect.shouldRetry };
        return {
          ages: await allDone(effect.mirrors.map((mirror) => askAge(this.#context, { mirror, ...options }))),
        };
      }
      case "fetch":
        return await this.#fetch(effect);
      case "close-export":
        this.#isUninterrupted ||= (await this.copy.mirror.inspect()).isUninterrupted;
        return await this.#context.files.closeExport(this.primary.copyId);
      case "replace":
        await this.#replace(effect.ids);
        return { value: this.value };
      case "equalize":
        return await (effect.isNeeded ? this.#fill(effect.mirror) : this.#equalizeBriefly(effect.mirror));
      case "mount":
        this.#isUnfinished = this.#isUninterrupted = true;
        return await this.#mountCopy(effect.mirrors, effect.identity);
      case "serve":
        this.#isUnfinished = true;
        await this.copy.primary.serve(effect.mirrors.map((each) => this.peer(each)));
        return await this.#readDataPath();
      case "unmount": {
        const isClean = await this.#unmount();
        await this.directory.dropMountPoint();
        return { isClean };
      }
    }
  }

  async #mountCopy(mirrors: readonly MirrorCopy[], identity: MountIdentity): Promise<void> {
    const term = this.#term.signal;
    const peers = mirrors.map((each) => this.peer(each));
    const trims = this.trimsNext && this.#failedTrims < MAX_FAILED_TRIMS;
    const options = { ...await this.journaling.options(), trims };
    term.throwIfAborted();
    await this.copy.primary.mount(peers, identity, options).catch((error) => {
      if (trims) this.#failedTrims++;
      throw error;
    });
    this.#failedTrims = 0;
    if (!trims || !this.copy.primary.hasSkippedTrim) this.trimsNext = false;
  }

  /**
   * Unmounts the volume, and returns whether the unmount was clean. If flushing the volume's writes times
   * out, throws and still treats the volume as mounted, so that the mirror that blocks the flush can be
   * dropped.
   */
  async #unmount(): Promise<boolean> {
    const { isOpen, dataPath } = this;
    this.#endMount();
    try {
      return await this.copy.primary.unmount();
    } catch (error) {
      const hasStalled = error instanceof RuntimeError && error.code === "timeout";
      if (isOpen && hasStalled) [this.#mounted, this.dataPath] = [new AbortController(), dataPath];
      throw error;
    }
  }

  async #readDataPath(): Promise<void> {
    const found = await this.copy.primary.dataPath();
    if (found === undefined) return;
    const node = copiesOf(this.value).find(({ id }) => id === found.peerId)?.nodeName;
    const { kind } = found;
    const reason = node === undefined ? found.reason : `${found.reason}: node "${node}"`;
    if (reason !== this.dataPath?.reason) {
      this.#context.log.info("chose how writes reach the mirrors of a volume", {
        volume: this.name,
        kind,
        reason,
      });
    }
    this.dataPath = { kind, reason };
  }

  #endMount(): void {
    this.#mounted?.abort(this.#unavailable("it was unmounted"));
    this.#mounted = this.dataPath = undefined;
  }

  #unavailable(reason: string): RuntimeError {
    return refusal(this.name, { action: "use", reason, code: "unavailable" });
  }
}
