import { Mutex } from "async-mutex";
import { AbortScope, allDone } from "../../../runtime/lib/async.ts";
import { reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import {
  type BlockCopy,
  type DataMode,
  type DataPath,
  FileSystemError,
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
import { dataModeFor } from "./core/data_mode.ts";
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
import { amend, isPrimary, type Primary, recordError, removeCopy } from "./core/steps.ts";
import { Suspicion, witnessesOf } from "./core/verdict.ts";
import { Fetch, makeBlank, NoSpaceError } from "./fetch.ts";
import { askAge } from "./mirror_ages.ts";
import { VolumeDirectory } from "./volume_directory.ts";
import { askWitnesses } from "./witness.ts";

/** Time without an answer after which a mirror counts as failed, milliseconds. */
const STALL_MS = 2_500;
/** Time for which workloads wait for a comparison of all data, if one copy could serve them; milliseconds. Enough for a small volume. */
const FULL_PASS_MS = 1_000;
/** Time after which a mount goes on without a slow or silent mirror that it does not need, milliseconds. */
const SLOW_MIRROR_MS = 5_000;
/** Delay after a mount for which there were too few copies, milliseconds. */
const REMOUNT_MS = 3_000;
/** Delay after a mount for which there was no room, milliseconds. */
const NO_SPACE_MS = 30_000;
/** Time after a search for the faulty one among several mirrors in which a further stall counts against all, milliseconds. */
const REOPEN_MS = 15_000;

/** A volume takes no writes until it has other copies than the usable ones. */
export class CopiesMissingError extends RuntimeError {}

/** Mounts a volume on its primary, and changes its set of mirrors: the driver of `core/protocol.ts`. */
export class VolumeMount {
  readonly name: string;
  readonly primary: Primary;
  readonly directory: VolumeDirectory;
  /** The copy for which the mount waits because of `min_copies`, with its progress from 0 to 1. */
  filling: { mirror: MirrorCopy; ratio: number; canceled: AbortController } | undefined;
  /** Set while this copy gets a mirror's data before the mount. */
  fetching: Fetch | undefined;
  /** Set while the volume is mounted. Its reason names the node of the mirror that it is about. */
  dataPath: DataPath | undefined;
  readonly #replace: (ids: string[]) => Promise<void>;
  readonly #context: MirrorContext;
  readonly #first: Register;
  readonly #turn = new Mutex();
  /** Set while the volume is mounted; aborted by the unmount. */
  #mounted: AbortController | undefined;
  /** Whether a procedure failed halfway, so that writes may be blocked until another one completes. */
  #isUnfinished = false;
  /** Whether this process has seen the copy receive current data, so that it cannot have been rolled back by a snapshot. */
  #isUninterrupted = false;
  #hasAnnouncedFetch = false;
  /** The latest mount, if there were too few copies or no room for it. */
  #refused: { error: Error; minCopies: number; untilMs: number } | undefined;
  /** Set while mirrors in sync do not answer. */
  #suspicion: Suspicion | undefined;
  /** Earliest time of the next search for the faulty mirror. */
  #reopenAtMs = 0;

  /** `replace` performs the effect of that name. */
  constructor(
    context: MirrorContext,
    { value, replace }: { value: Register; replace: (ids: string[]) => Promise<void> },
  ) {
    this.#context = context;
    this.#replace = replace;
    this.#first = value;
    this.name = value.name;
    this.primary = { holder: value.holder, copyId: value.copyId };
    this.directory = new VolumeDirectory(value.name, context);
  }

  /** Latest known value of the register. */
  get value(): Register {
    return this.#context.registers.records.get(this.#first.id) ?? this.#first;
  }

  /** This node's copy. Throws `not-found`. */
  get copy(): BlockCopy {
    return this.#context.files.get(this.primary.copyId);
  }

  get isOpen(): boolean {
    return this.#mounted !== undefined;
  }

  /** The mode that the next mount gets. */
  get wantedDataMode(): DataMode {
    return dataModeFor(this.name, this.#context.apps.writersOf(this.name).count);
  }

  /** Whether the mount waits for a mirror's data, while the mirrors could serve the volume without this copy. */
  get shouldFailOver(): boolean {
    const { fetching, value } = this;
    return fetching !== undefined && performance.now() - fetching.sinceMs > FULL_PASS_MS &&
      mirrorsInSync(value).length >= minCopiesOf(value) && !hasRepeatedError(value);
  }

  /** Returns a scope that aborts when the present mount ends, or the agent stops. Throws `unavailable` without a mount. */
  whileOpen(signal?: AbortSignal): AbortScope {
    if (this.#mounted === undefined) throw this.#unavailable("it is not mounted");
    return new AbortScope([this.#mounted.signal, this.#context.signal, signal]);
  }

  peer(mirror: MirrorCopy): Peer {
    return this.#context.nodes.peer(mirror, this.value);
  }

  /** Changes the register. Throws `unavailable` without a majority, or if this node is no longer the primary. */
  async change(update: Update): Promise<Register> {
    const value = await this.#context.registers.change(this.value, update);
    if (!isPrimary(this.primary, value)) throw this.#unavailable("it no longer belongs to this node");
    return value;
  }

  /**
   * Makes the volume's data available in its directory: mounts it, adopts an earlier agent's mount, or completes a conversion to a
   * plain directory. Does nothing if `isWanted`, which is called under the lock, returns false. `isPromoted` tells that a majority
   * has just made this copy the primary.
   */
  async open(isWanted = () => true, { isPromoted = false } = {}): Promise<void> {
    const { files } = this.#context;
    const { directory, primary } = this;
    if (this.isOpen) return;
    await this.#turn.runExclusive(async () => {
      if (this.isOpen || !isWanted()) return;
      // A snapshot from before the conversion has brought the plain files back.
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
        // With an empty change, a majority confirms that this copy is still the primary.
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

  /** Reports whether an earlier agent has left parts of a mount, which cannot be adopted. {@linkcode abort} removes them. */
  isBroken(): Promise<boolean> {
    return this.#turn.runExclusive(async () =>
      await this.directory.isMarkedAsMirrored() && await this.#find() === "broken"
    );
  }

  /** Writes what the kernel has cached to all copies in sync, for as long as that makes progress. Throws `unavailable` otherwise. */
  async flush(signal?: AbortSignal): Promise<void> {
    if (!this.isOpen) return;
    using scope = this.whileOpen(signal);
    await this.copy.primary.flush(scope.signal).catch((error) => {
      throw refusal(this.name, { action: "flush", reason: reasonOf(error), code: "unavailable" });
    });
  }

  /**
   * Unmounts an unused volume, and runs `next` before anything can mount it again. Throws rather than lose a write. Call
   * {@linkcode flush} first, because a failing mirror cannot be dropped meanwhile. `check` is called under the lock, and can throw to
   * cancel.
   */
  close({ check, next }: { check?: () => void; next?: () => Promise<unknown> } = {}): Promise<void> {
    this.#cancelCopying();
    return this.#turn.runExclusive(async () => {
      // An earlier agent, or an unmount that has failed, leaves a mount that is not open.
      const isMounted = this.isOpen ||
        (await this.directory.isMarkedAsMirrored() && await this.#find() !== "unmounted");
      check?.();
      // The next mount of a sole copy continues this one.
      if (isMounted) {
        await (isSoleCopy(this.value)
          ? this.#perform({ kind: "unmount" })
          : this.#run(unmount(this.primary)));
      }
      await next?.();
    });
  }

  /** Ends the mount by force. Processes that have it get I/O errors. */
  abort(): Promise<void> {
    this.#cancelCopying();
    return this.#turn.runExclusive(async () => {
      this.#endMount();
      await this.#context.files.abortMount(this.primary.copyId);
      if (await this.directory.isMarkedAsMirrored()) await this.directory.dropMountPoint();
    });
  }

  /**
   * Checks the data path, and continues without the mirrors that have failed. Returns the state that it has found; undefined if the
   * volume is not open. Throws if writes still wait, unless a witness has said that they should.
   */
  async dropFailedMirrors(): Promise<PrimaryState | undefined> {
    const { state, drop } = await this.#turn.runExclusive(() => this.#checkMirrors());
    // Without the lock, for which an unmount would wait.
    if (drop !== undefined && await this.#mayDropMirrors({ needsGrace: drop.kept.length === 0 })) {
      await this.#turn.runExclusive(async () => {
        if (!this.isOpen || this.value.epoch !== drop.epoch) return;
        await this.#run(shrinkInSync(this.primary, drop.kept), { isCleared: drop.kept.length === 0 });
      });
    }
    return state;
  }

  /** Prepares several mirrors for a failover in which they need not compare all their data. */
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

  /** Removes a copy from the register, and at once from the data path, where writes would wait for its closed export. */
  async remove(id: string): Promise<void> {
    const update = removeCopy(this.primary, id);
    const inSync = () => mirrorsInSync(this.value).map(({ id }) => id);
    // A mount under way calls this with the lock.
    if (!this.isOpen || !inSync().includes(id)) return void await this.change(update);
    await this.#turn.runExclusive(async () => {
      await this.change(update);
      if (this.isOpen && !inSync().includes(id)) await this.#run(shrinkInSync(this.primary, inSync()));
    });
  }

  /**
   * Adds a mirror that has caught up to the in-sync set. Returns false if it has missed writes since, as it does when another one
   * joins first. `signal` must be that of the {@linkcode whileOpen} scope of its catch-up.
   */
  join(mirror: MirrorCopy, signal: AbortSignal): Promise<boolean> {
    return this.#turn.runExclusive(async () => {
      signal.throwIfAborted();
      if (!this.copy.primary.hasResynced(mirror.id)) return false;
      if (await this.#run(join(this.primary, mirror))) return true;
      throw this.#unavailable("a mirror has failed");
    });
  }

  /** Enlarges the copies to the size in the register. Returns false if the file system follows only at the next mount. */
  async grow(): Promise<boolean> {
    // Each mirror gets a new export. If only some have got theirs, writes wait until the rest has one too, or is dropped.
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

  /** Applies the settings in the register that need no conversion. */
  async applySettings(): Promise<void> {
    const { store } = this.#context;
    const isSingle = isSingleImage(this.value);
    const stored = await store.get(this.name);
    await this.#applyLimit();
    if (stored && isSingle !== Boolean(stored.isSingle)) await store.mark(this.name, "single", isSingle);
  }

  /** Enforces the size in the register on a mounted file system that had grown beyond it. Never throws. */
  async #applyLimit(): Promise<void> {
    const { limitBytes } = this.value.mirroring!;
    if (!this.isOpen || !limitBytes || growsByItself(this.value)) return;
    try {
      await this.copy.primary.limit(limitBytes);
    } catch (error) {
      this.#context.note(`volume "${this.name}" can exceed its size: ${reasonOf(error)}`);
    }
  }

  /** Makes the data path agree with the register. Silent mirrors stay; it returns their `drop`, which needs a verdict. */
  async #checkMirrors(): Promise<{ state?: PrimaryState; drop?: { epoch: number; kept: string[] } }> {
    if (!this.isOpen) return {};
    const state = await this.copy.primary.check(STALL_MS);
    if (state.kind === "read-only") await this.#recordError();
    if (state.kind !== "serving" && state.kind !== "no-back-end") return { state };
    if (state.kind === "serving" && state.isGuess && performance.now() >= this.#reopenAtMs) {
      // A mirror whose disk hangs cannot replace its export, so only that one is dropped.
      this.#reopenAtMs = performance.now() + REOPEN_MS;
      await this.#run(shrinkInSync(this.primary, state.peers));
      return { state };
    }
    const revoked = copiesOf(this.value).filter(({ nodeId }) => this.#context.nodes.isRevoked(nodeId));
    const failed = [...state.kind === "serving" ? state.stalled : [], ...revoked.map(({ id }) => id)];
    const kept = mirrorsToKeep(this.value, { served: state.peers, failed });
    const needsBackEnd = state.kind === "no-back-end" || this.#isUnfinished;
    if (kept !== undefined && failed.length > revoked.length && this.#needsVerdict && !needsBackEnd) {
      return { state, drop: { epoch: this.value.epoch, kept } };
    }
    const retriesAll = needsBackEnd && kept?.length === 0 && this.#needsVerdict;
    // An unfinished procedure may have closed the exports, so their silence says nothing about the last mirrors.
    if (kept !== undefined || needsBackEnd) {
      await this.#run(shrinkInSync(this.primary, retriesAll ? state.peers : kept ?? state.peers));
    }
    this.#suspicion = undefined;
    return { state };
  }

  /** Keeps the other copies from being made equal to this one. A sole copy needs neither that nor a majority. */
  async #recordError(): Promise<void> {
    if (copiesOf(this.value).length > 1) await this.change(recordError(this.primary));
  }

  /** Reports whether the file system has had an error that no agent saw, as when the machine went down at once. */
  async #hasUnrecordedError(): Promise<boolean> {
    if (isErrorOnRecord(this.value) || !await this.copy.primary.hasErrors()) return false;
    // An interrupted fetch leaves the superblock of a mirror.
    return !(await this.copy.mirror.inspect()).stamp?.isIncomplete;
  }

  /** Whether a mirror could take over, so that this node must not drop them all by itself. */
  get #needsVerdict(): boolean {
    return witnessesOf(this.value).length > 0 &&
      mirrorsInSync(this.value).some(({ nodeId }) => !this.#context.nodes.isRevoked(nodeId));
  }

  /** Asks the witnesses. Throws `unavailable` if none answers. */
  async #mayDropMirrors({ needsGrace }: { needsGrace: boolean }): Promise<boolean> {
    const suspicion = this.#suspicion ??= new Suspicion();
    const verdict = await askWitnesses(this.#context, this.value);
    if (verdict === undefined) {
      throw this.#unavailable("its mirror does not respond, and no majority is reachable");
    }
    this.#context.log.info("a mirror of a volume does not respond", { volume: this.name, verdict });
    return suspicion.allowsDrop(verdict, { nowMs: performance.now(), needsGrace });
  }

  /** Throws `unavailable` if an update would drop the last mirrors, and the witnesses do not allow that. */
  async #requireCleared(update: Update): Promise<void> {
    if (!this.#needsVerdict || mirrorsInSync(update(this.value) ?? this.value).length > 0) return;
    if (await this.#mayDropMirrors({ needsGrace: false })) return;
    throw this.#unavailable("its mirror does not respond, and this node's own network may be the cause");
  }

  /** Returns the identity with which a sole copy is mounted without a majority: that of its last mount, which the register still has. */
  async #continuedMount(): Promise<MountIdentity | undefined> {
    if (!isSoleCopy(this.value)) return undefined;
    // As for a plain directory, the reachable voters tell whether this node has missed a change.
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
    // Each attempt changes the register, and may compare whole copies.
    const refused = this.#refused;
    const minCopies = minCopiesOf(this.value);
    if (refused?.minCopies === minCopies && performance.now() < refused.untilMs) throw refused.error;
    if (await this.#hasUnrecordedError()) await this.#recordError();
    // A mirror that is needed cannot be dropped later, so one behind a bad link is the last resort.
    const lossy = minCopies > 1 && refused === undefined ? await this.#lossyNodes() : [];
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
    if (![0, restoredAtMs].includes(this.value.restoredAtMs)) note(restoreNotice(this.value));
  }

  /** Returns the ids of the volume's live nodes whose links lose packets; none if all do, because the cause may be this node. */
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

  /** Makes a mirror equal if that is quick. Otherwise it throws {@linkcode PeerError}, and the mirror catches up after the mount. */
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
      // A mirror that is left out could no longer take over.
      if (!nodes.canStore(nodeId) || await ballast.isFull()) {
        throw this.#unavailable("the disk of its node is full or fails");
      }
      throw signal.aborted ? new PeerError(mirror.id, error) : error;
    }
  }

  /** Makes a mirror equal, however long that takes. A change of `min_copies` ends it. */
  async #fill(mirror: MirrorCopy): Promise<void> {
    const minCopies = minCopiesOf(this.value);
    const canceled = new AbortController();
    using operation = this.#context.operations.begin(this.name, { kind: "catch-up", node: mirror.nodeName });
    const filling = this.filling = { mirror, ratio: 0, canceled };
    using scope = new AbortScope([this.#context.signal, canceled.signal]);
    try {
      const { allocatedBytes: dataBytes } = await this.copy.usage();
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

  #cancelCopying(): void {
    for (const each of [this.fetching?.canceled, this.filling?.canceled]) {
      each?.abort(this.#unavailable("it was unmounted"));
    }
  }

  /** Completes a restore or a {@linkcode Fetch} whose agent has ended while it replaced the image. */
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

  /** `isCleared` means that the witnesses have allowed to drop the last mirrors. Throws if the procedure returns a reason to wait. */
  async #run<T>(procedure: Procedure<T>, { isCleared = false } = {}): Promise<T> {
    let step = procedure.next();
    while (!step.done) {
      if (step.value.kind === "change" && !isCleared) await this.#requireCleared(step.value.update);
      const result = await this.#perform(step.value).catch((error) => {
        if (!(error instanceof PeerError)) throw error;
        this.#context.log.warn("a mirror has failed", { volume: this.name, reason: reasonOf(error) });
        return { failedId: error.peerId };
      });
      step = procedure.next(result ?? {});
    }
    if (typeof step.value === "string") {
      // Nothing is dropped, but a mirror must take over if this node's own network is the cause.
      if (!isCleared && this.#needsVerdict) await askWitnesses(this.#context, this.value);
      throw new CopiesMissingError("unavailable", this.#unavailable(step.value).message);
    }
    this.#isUnfinished = false;
    this.#suspicion = undefined;
    return step.value;
  }

  async #perform(effect: Effect): Promise<Result | void> {
    switch (effect.kind) {
      case "change":
        // Such a mount can only replace its back end, which concerns no other copy.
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

  #mountCopy(mirrors: readonly MirrorCopy[], identity: MountIdentity): Promise<void> {
    const peers = mirrors.map((each) => this.peer(each));
    return this.copy.primary.mount(peers, identity, { dataMode: this.wantedDataMode });
  }

  /** If the flush stalls, the volume stays open, so that its supervision can drop the mirror that is the cause. */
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

  #unavailable(reason: string): Error {
    return refusal(this.name, { action: "use", reason, code: "unavailable" });
  }
}
