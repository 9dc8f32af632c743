import assert from "node:assert/strict";
import { rmSync } from "node:fs";
import { allDone, sleep, untilAborted } from "../../lib/async.ts";
import { cannot, RuntimeError } from "../../lib/errors.ts";
import { Semaphore } from "../../lib/locks.ts";
import {
  type DataMode,
  type FileSystemState,
  MAX_SNAPSHOTS,
  type Mirror,
  type PassOptions,
  type Peer,
  PeerError,
  type Primary,
  type PrimaryState,
  type Snapshot,
  SNAPSHOT_REASONS,
  type SpaceLimits,
  TRAILER_BYTES,
} from "../contract.ts";
import { compareParts } from "../resync/comparison.ts";
import { equalize, fetchDifferences } from "../resync/passes.ts";
import { rangesOf, unite } from "../resync/block_ranges.ts";
import { extentsOf, findDifferences } from "../resync/differences.ts";
import { type OpenChannel, transfer } from "../resync/transfer.ts";
import { type CallLimits, callPeer, openLink, type PeerLink } from "../peer_link.ts";
import { withRecentWrites, WriteTracking } from "../recent/tracking.ts";
import { incompleteStamp, isSameStamp, type MountIdentity } from "../stamp.ts";
import { type Exports, MemoryChannel, RETRY_MS } from "./memory_channel.ts";
import { packDirectory, unpackImage } from "./memory_files.ts";
import type { MemoryImage } from "./memory_image.ts";
import { MemorySnapshot } from "./memory_snapshot.ts";

interface Copy {
  readonly image: MemoryImage;
  readonly mirror: Mirror;
}

interface Mount {
  /** The mirrors that must acknowledge each write. */
  links: PeerLink[];
  /** Whether the list of mirrors that must acknowledge each write (`links`) is being replaced right now. */
  isChanging: boolean;
  /**
   * The channels to the mirrors that are being resynced, by mirror id. These mirrors receive writes, but do
   * not count as in sync yet. The map is replaced whenever the set of in-sync mirrors changes.
   */
  learners: Map<string, MemoryChannel>;
  filledBytes: number;
  dataMode?: DataMode;
  limitBytes?: number;
  isReadOnly?: boolean;
  /** The directory at which this in-memory volume is considered mounted, as passed to `bind`. */
  dir?: string;
  ended: AbortController;
}

/** The primary's side of an in-memory copy; see `MemoryBlockStore`. */
export class MemoryPrimary implements Primary {
  readonly #copy: Copy;
  readonly #connect: Exports["connect"];
  readonly #stepMs: number | undefined;
  readonly #exports: Exports;
  readonly #writes = new Semaphore(1);
  readonly #tracking = new WriteTracking();
  #writtenBytes = 0;
  readonly #snapshots = new Set<MemorySnapshot>();
  #mount: Mount | undefined;

  constructor(copy: Copy, exports: Exports) {
    const { connect, stepMs } = this.#exports = exports;
    this.#stepMs = stepMs;
    this.#copy = copy;
    this.#connect = connect;
  }

  get isActive(): boolean {
    return this.#mount !== undefined;
  }

  /**
   * Reports whether this primary's writes are currently being acknowledged, and are sent to the mirror whose
   * NBD export has this key.
   */
  writesTo(key: string): boolean {
    const links = this.#mount?.links ?? [];
    return links.some((link) => link.key === key) && this.#stalled(links).length === 0 &&
      !this.#copy.image.isFrozen;
  }

  async mount(
    ...[peers, identity, { dataMode = "ordered" } = {}]: Parameters<Primary["mount"]>
  ): Promise<void> {
    if (this.isActive) throw refusal("it is mounted already");
    const { image, mirror } = this.#copy;
    const filledBytes = image.capacityBytes;
    const ended = new AbortController();
    const { signal } = ended;
    const mount: Mount = this.#mount = {
      links: [],
      isChanging: true,
      learners: new Map(),
      filledBytes,
      dataMode,
      ended,
    };
    try {
      await mirror.close();
      mirror.recent = undefined;
      if (identity !== undefined && !image.layout.hasTrailer) {
        await image.setStamp({ ...identity, counter: 0, atMs: Date.now() }, filledBytes + TRAILER_BYTES);
      }
      mount.links = await this.#open(peers, { isContinued: false, signal, timeoutMs: this.#stepMs });
      for (const peer of peers) {
        const { stamp } = await callPeer(peer, () => peer.inspect(signal), {
          signal,
          timeoutMs: this.#stepMs,
        });
        if (stamp && !isSameStamp(stamp, await image.stamp())) {
          throw new PeerError(peer.id, "its data has another version than the primary's");
        }
      }
      await this.#requireReachable(mount.links, signal);
      mount.isChanging = false;
      this.#markErrors(false);
      // Advance the copies' version stamp twice at the start of a mount, as the real implementation does in
      // `Stamper.begin`.
      await this.#advanceStamp(identity);
      await this.#advanceStamp();
    } catch (error) {
      await this.abort();
      throw error;
    }
  }

  /** The simulated image has no exempt directories. */
  areJournaled(): Promise<boolean> {
    return Promise.resolve(true);
  }

  createExempt(): Promise<void> {
    return Promise.resolve();
  }

  exemptIfEmpty(): Promise<void> {
    return Promise.resolve();
  }

  /** Clears the simulated mount's `dataMode`, so that it looks as if release 0.4.0 had mounted the volume. */
  forgetDataMode(): void {
    this.#requireMount().dataMode = undefined;
  }

  /** Simulates an error in the mounted file system. */
  raiseError(): void {
    this.#requireMount().isReadOnly = true;
    this.#markErrors(true);
  }

  hasErrors(): Promise<boolean> {
    return Promise.try(() => this.#copy.image.hasErrors);
  }

  #markErrors(hasErrors: boolean): void {
    const mirrors = this.#requireMount().links.flatMap(({ key }) => this.#connect(key) ?? []);
    for (const image of [this.#copy.image, ...mirrors]) image.hasErrors = hasErrors;
  }

  fileSystem(): Promise<FileSystemState | undefined> {
    return Promise.resolve(
      this.#mount &&
        {
          filledBytes: this.#mount.filledBytes,
          isDamaged: false,
          growsMounted: true,
          dataMode: this.#mount.dataMode,
        },
    );
  }

  dataPath(): ReturnType<Primary["dataPath"]> {
    return Promise.resolve(this.#mount && { kind: "two-trip", reason: "its copies are in memory" });
  }

  async bind(target: string): Promise<void> {
    const mount = this.#requireMount();
    if (mount.dir === target) return;
    assert.equal(mount.dir, undefined, "a copy in memory appears in only one directory");
    await unpackImage(this.#copy.image, target);
    mount.dir = target;
  }

  async serve(peers: readonly Peer[]): Promise<void> {
    const mount = this.#requireMount();
    const { signal } = mount.ended;
    const added = peers.filter((peer) => !this.#serves(peer));
    const requireResynced = () => {
      const behind = added.find(({ id }) => !this.hasResynced(id));
      if (behind !== undefined) throw new PeerError(behind.id, "it has not finished its resync");
    };
    requireResynced();
    mount.isChanging = true;
    try {
      const links: PeerLink[] = [];
      // Connect to the newly added mirrors first. Reconnecting to an in-sync mirror blocks the volume's
      // writes, so do that last.
      for (const isServed of [false, true]) {
        const some = peers.filter((peer) => this.#serves(peer) === isServed);
        links.unshift(...await this.#open(some, { isContinued: true, signal, timeoutMs: this.#stepMs }));
      }
      await this.#requireReachable(links, signal);
      requireResynced();
      mount.links = links;
    } finally {
      mount.isChanging = false;
      for (const channel of mount.learners.values()) channel.end();
      mount.learners = new Map();
    }
    for (const peer of added) {
      await callPeer(peer, () => this.#advanceStamp(), { signal, timeoutMs: this.#stepMs });
    }
  }

  check(): Promise<PrimaryState> {
    if (this.#mount === undefined) return Promise.resolve({ kind: "unmounted" });
    const { links, isChanging } = this.#mount;
    const peers = links.map(({ peer }) => peer.id);
    if (isChanging) return Promise.resolve({ kind: "changing" });
    if (this.#mount.isReadOnly) return Promise.resolve({ kind: "read-only" });
    const stalled = this.#stalled(links);
    const isGuess = stalled.length === 0 && links.some(({ key }) => this.#connect(key)!.isFrozen);
    return Promise.resolve({
      kind: "serving",
      peers,
      ...isGuess ? { stalled: peers, isGuess } : { stalled },
    });
  }

  /** Always returns false, because this fake does not see the volume's requests. */
  isIdle(): boolean {
    return false;
  }

  unansweredMs(): Promise<number> {
    return Promise.resolve(this.#mount && this.#stalled(this.#mount.links).length === 0 ? 0 : Infinity);
  }

  async resync(peer: Peer, options: PassOptions): Promise<void> {
    if (this.#serves(peer)) throw refusal("the mirror is already in sync");
    const { image, mirror } = this.#copy;
    const mount = this.#mount;
    const pass = { ...options, image, openChannel: this.#openChannel };
    mount?.learners.get(peer.id)?.end();
    await mirror.close();
    const [link] = await this.#open([peer], { isContinued: false, signal: options.signal });
    if (mount === undefined) {
      return await withRecentWrites(equalize, { link, own: mirror.recent, options: pass });
    }
    const before = image.clone();
    const { extents, comparedBytes } = await findDifferences(peer, pass);
    mount.ended.signal.throwIfAborted();
    const { learners } = mount;
    const channel = await this.#openChannel(link, { ...options, direction: "send" });
    try {
      if (image.layout.hasTrailer) await channel.setStamp(incompleteStamp(crypto.randomUUID()));
      mount.ended.signal.throwIfAborted();
      if (image.capacityBytes !== before.capacityBytes) {
        throw new PeerError(peer.id, "the volume has grown meanwhile");
      }
      mount.learners.set(peer.id, channel);
      const lacking = unite(extents.data, extents.holes, rangesOf(image.writtenSince(before)));
      await transfer(channel, await extentsOf(lacking, { ...pass, peer }), { ...pass, comparedBytes });
      await channel.flush();
      channel.hasResynced = true;
    } catch (error) {
      channel.end();
      if (mount.learners === learners || mount.ended.signal.aborted) throw error;
      await this.resync(peer, options);
    }
  }

  hasResynced(peerId: string): boolean {
    const channel = this.#mount?.learners.get(peerId);
    return channel !== undefined && channel.isAlive && channel.hasResynced;
  }

  async fetch(...[peer, options]: Parameters<Primary["fetch"]>): Promise<void> {
    if (this.isActive) throw refusal("it is mounted");
    await this.#copy.mirror.close();
    this.#copy.mirror.recent = undefined;
    await fetchDifferences(peer, { ...options, openChannel: this.#openChannel, image: this.#copy.image });
  }

  async compare(peer: Peer, options: PassOptions): Promise<number[]> {
    if (!this.#serves(peer)) throw refusal("the mirror is not in sync");
    const pass = { ...options, image: this.#copy.image };
    const found: number[] = [];
    await this.#writes.run(async () => {
      for await (const { differing } of compareParts(peer, pass)) found.push(...differing);
    }, options.signal);
    return found;
  }

  async trackWrites(peers: readonly Peer[], signal: AbortSignal): Promise<void> {
    const links = this.#mount?.links ?? [];
    const isSteady = () => this.#mount?.links === links && !this.#mount.isChanging;
    if (!isSteady() || !peers.every((peer) => this.#serves(peer))) return;
    await this.#tracking.renewIfDue(peers, {
      backEnd: links[0].key,
      writtenBytes: this.#writtenBytes,
      drain: () => this.#writes.run(() => Promise.resolve(isSteady()), signal),
      signal,
      timeoutMs: this.#stepMs,
    });
  }

  async grow(sizeBytes: number, peers: readonly Peer[]): Promise<boolean> {
    const mount = this.#requireMount();
    const { image } = this.#copy;
    const { layout, capacityBytes } = image;
    if (sizeBytes < capacityBytes) throw refusal("it can only grow", "invalid");
    for (const snapshot of this.#snapshots) snapshot.end(SNAPSHOT_REASONS.growth);
    image.resize(layout.sizeBytes + sizeBytes - capacityBytes, layout);
    await this.serve(peers);
    await this.#advanceStamp();
    mount.filledBytes = sizeBytes;
    return true;
  }

  hasSnapshots(): Promise<boolean> {
    return Promise.resolve(this.isActive);
  }

  get isSnapshotInUse(): boolean {
    return this.#snapshots.size > 0;
  }

  async prepareSnapshot(signal: AbortSignal): Promise<Snapshot> {
    await this.flush(signal);
    if (!this.isActive) throw new RuntimeError("unavailable", SNAPSHOT_REASONS.unmount);
    if (this.#snapshots.size >= MAX_SNAPSHOTS) throw new RuntimeError("exhausted", SNAPSHOT_REASONS.tooMany);
    const snapshot = new MemorySnapshot((signal) => this.flush(signal).then(() => this.#copy.image.clone()));
    this.#snapshots.add(snapshot);
    snapshot.broken.addEventListener("abort", () => this.#snapshots.delete(snapshot));
    return snapshot;
  }

  limit({ filesBytes }: SpaceLimits): Promise<void> {
    return Promise.try(() => void (this.#requireMount().limitBytes = filesBytes));
  }

  copyFiles(direction: "in" | "out", dir: string): ReturnType<Primary["copyFiles"]> {
    const pass = () => this.#copyFiles(direction, dir);
    return { prepare: pass, finish: pass, [Symbol.dispose]() {} };
  }

  async #copyFiles(direction: "in" | "out", dir: string): Promise<void> {
    const bound = this.#requireMount().dir;
    const [from, to] = direction === "in" ? [dir, bound] : [bound, dir];
    if (from !== undefined) await this.#writeFiles(from);
    if (to !== undefined) await unpackImage(this.#copy.image, to);
  }

  async flush(signal?: AbortSignal): Promise<void> {
    if (this.#mount?.dir !== undefined) await untilAborted(this.#writeFiles(this.#mount.dir), signal);
  }

  async unmount(): Promise<boolean> {
    if (this.#mount === undefined) return false;
    // If a simulated mirror is stalled, fail at once. The production code that this test double imitates
    // would first wait for a few seconds.
    if (this.#stalled(this.#mount.links).length > 0) throw refusal("its flush makes no progress", "timeout");
    await this.flush();
    await this.#advanceStamp();
    await this.abort();
    return true;
  }

  abort(): Promise<void> {
    const { ended, dir } = this.#mount ?? {};
    for (const channel of this.#mount?.learners.values() ?? []) channel.end();
    this.#mount = undefined;
    for (const snapshot of this.#snapshots) snapshot.end(SNAPSHOT_REASONS.unmount);
    ended?.abort(refusal("it is being unmounted", "canceled"));
    if (dir !== undefined) rmSync(dir, { recursive: true, force: true });
    return Promise.resolve();
  }

  readonly #openChannel = (...[link, { direction, signal }]: Parameters<OpenChannel>) =>
    Promise.resolve(
      new MemoryChannel(link, { ...this.#exports, image: this.#copy.image, direction, signal }),
    );

  async #writeFiles(dir: string): Promise<void> {
    const { blocks, data } = packDirectory(dir);
    const { filledBytes, limitBytes = Infinity } = this.#requireMount();
    if (data.length > Math.min(filledBytes, limitBytes)) throw refusal("it is full", "exhausted");
    await this.#write((image) => image.write(blocks, data));
    this.#writtenBytes += data.length;
  }

  async #advanceStamp(identity?: MountIdentity): Promise<void> {
    const last = await this.#copy.image.stamp();
    if (last === undefined) return;
    const next = { ...last, ...identity, counter: last.counter + 1, atMs: Date.now() };
    await this.#write((image) => image.setStamp(next), { isStamp: true });
  }

  /**
   * Retries a write until all in-sync copies have it. Reachable copies get the write at once, before it is
   * acknowledged.
   */
  async #write(apply: (image: MemoryImage) => Promise<void>, { isStamp = false } = {}): Promise<void> {
    const mount = this.#requireMount();
    await this.#writes.run(async () => {
      for (;; await sleep(RETRY_MS, mount.ended.signal)) {
        mount.ended.signal.throwIfAborted();
        const images = [this.#copy.image, ...mount.links.map(({ key }) => this.#connect(key))];
        for (const channel of mount.learners.values()) {
          if (channel.isAlive && !isStamp) images.push(channel.reach());
        }
        const writable = images.filter((image) => image?.isFrozen === false);
        await Promise.all(writable.map((image) => apply(image!)));
        if (writable.length === images.length) return;
      }
    });
  }

  #open(peers: readonly Peer[], { isContinued, ...limits }: CallLimits & { isContinued: boolean }) {
    return allDone(
      peers.map((peer) => openLink(peer, { ...this.#copy.image.layout, isContinued }, limits)),
    );
  }

  #serves({ id }: Peer): boolean {
    return this.#mount?.links.some(({ peer }) => peer.id === id) === true;
  }

  #stalled(links: readonly PeerLink[]): string[] {
    return links.filter(({ key }) => this.#connect(key) === undefined).map(({ peer }) => peer.id);
  }

  async #requireReachable(links: readonly PeerLink[], signal: AbortSignal): Promise<void> {
    const endMs = performance.now() + (this.#stepMs ?? 0);
    while (this.#stalled(links).length > 0 && performance.now() < endMs) await sleep(RETRY_MS, signal);
    const [id] = this.#stalled(links);
    if (id !== undefined) throw new PeerError(id, "no export accepts its TLS key");
  }

  #requireMount(): Mount {
    if (this.#mount === undefined) throw refusal("it is not mounted");
    return this.#mount;
  }
}

function refusal(reason: string, code: RuntimeError["code"] = "precondition"): RuntimeError {
  return cannot("use a copy in memory", code, reason);
}
