/**
 * Resyncs the mirrors of a mounted volume. The outdated mirror first starts to receive each new write, and
 * then gets the blocks that it lacks, so one pass suffices even while the volume is being written. See
 * docs/explanations/storage.md.
 *
 * ```text
 * back end: quorum ─┬─ copies in sync
 *                   └─ branch ─┬─ reads: local image
 *                              └─ writes ─┬─ relay ─ NBD with TLS-PSK → export → the outdated image
 *                      backup job ────────┘
 * ```
 *
 * The branch reports each write as failed, and the quorum's threshold stays the same. So the branch can
 * neither acknowledge a write nor make it fail.
 *
 * @module
 */
import { allDone } from "../../lib/async.ts";
import { cannot, reasonOf, RuntimeError } from "../../lib/errors.ts";
import { directories } from "../../lib/files.ts";
import { Semaphore } from "../../lib/locks.ts";
import { type BackEnds, RELAY_PREFIX } from "../back_end.ts";
import type { CopyContext } from "../context.ts";
import { type BlockRange, type PassOptions, type Peer, PeerError } from "../contract.ts";
import { Daemon } from "../daemon.ts";
import type { FrontEnd } from "../front_end.ts";
import type { Image } from "../image.ts";
import { openLink, type PeerLink } from "../peer_link.ts";
import { type Stamp, STAMP_BYTES } from "../stamp.ts";
import type { Stamper } from "../stamper.ts";
import { unite } from "./block_ranges.ts";
import { CopyJob, failing, type JobNodes } from "./copy_job.ts";
import { extentsOf, findDifferences } from "./differences.ts";
import { Relay, RELAY_EXPORT } from "./relay.ts";
import { type Channel, type Extents, transfer } from "./transfer.ts";

/** Default interval at which a resync records its progress, in milliseconds. */
const CHECKPOINT_MS = 5_000;

/** The components of a mounted volume that a resync uses, such as its disk image and its QEMU daemons. */
interface Parts {
  image: Image;
  front: FrontEnd;
  backs: BackEnds;
  stamper: Stamper;
  /**
   * Runs `work` while the daemon that replicates the volume's writes is not being replaced, so that the set
   * of in-sync mirrors stays the same.
   */
  whileSteady<T>(work: () => Promise<T>): Promise<T>;
}

/**
 * A mirror that is being resynced. It receives the volume's new writes, but does not count as in sync yet.
 */
interface Learner {
  relay: Relay;
  hasResynced: boolean;
}

/**
 * Error that interrupts a resync because the daemon that replicates the volume's writes (the back end) is
 * being replaced. The resync continues with the next back end.
 */
class BackEndReplaced extends RuntimeError {}

/**
 * Manages the mirrors of a mounted volume that are being resynced, or that have finished their resync but do
 * not count as in sync yet.
 */
export class Resyncs {
  readonly #context: CopyContext;
  readonly #parts: Parts;
  /**
   * The mirrors that are being resynced, by id. An entry is removed when the relay daemon that forwards
   * writes to the mirror exits.
   */
  readonly #learners = new Map<string, Learner>();
  readonly #monitor = new Semaphore(1);
  readonly #sweeping = new Semaphore(1);
  /**
   * Whether {@linkcode sweep} must run, because the relay daemon of a resync may have exited since the last
   * sweep and left something to clean up. Initially true, for the relays of an earlier agent.
   */
  #needsSweep = true;

  constructor(context: CopyContext, parts: Parts) {
    this.#context = context;
    this.#parts = parts;
  }

  /**
   * Whether a resync is active. Writes are then also sent to, and may wait for, a mirror that is not in sync.
   */
  get isActive(): boolean {
    return this.#learners.size > 0;
  }

  /**
   * Returns the relay daemon that forwards writes to a mirror, if that mirror has finished its resync and
   * still receives each write. Otherwise returns undefined.
   */
  completed(peerId: string): Relay | undefined {
    const learner = this.#learners.get(peerId);
    return learner?.hasResynced ? learner.relay : undefined;
  }

  /**
   * Resyncs a peer. Afterwards, the peer keeps receiving writes until `lifetime` aborts. Calls for the same
   * peer must not overlap.
   */
  async run(peer: Peer, options: PassOptions & { lifetime: AbortSignal }): Promise<void> {
    for (;;) {
      await this.#learners.get(peer.id)?.relay.end();
      try {
        return await this.#attempt(peer, options);
      } catch (error) {
        if (!(error instanceof BackEndReplaced)) throw error;
      }
    }
  }

  /**
   * Stops sending writes to all mirrors that are being resynced, except `kept`. Call this before the daemon
   * that replicates the volume's writes is replaced. The resyncs continue afterwards.
   */
  async suspend(kept: readonly Peer[] = []): Promise<void> {
    const reason = new BackEndReplaced("unavailable", "the volume's mirrors are being changed", {
      action: "resync a mirror",
    });
    const others = [...this.#learners].filter(([id]) => !kept.some((peer) => peer.id === id));
    await allDone(others.map(([, { relay }]) => relay.end(reason)));
  }

  /** Stops sending writes to all mirrors that are being resynced, and fails their resyncs. */
  async fail(reason: string): Promise<void> {
    await allDone([...this.#learners].map(([id, { relay }]) => relay.end(new PeerError(id, reason))));
  }

  /**
   * Cleans up after mirror resyncs that have ended. Removes each resync's relay daemon, which forwarded
   * writes to the mirror, and disconnects the volume's replication daemon from that relay. Never throws.
   */
  async sweep(signal: AbortSignal): Promise<void> {
    if (!this.#needsSweep) return;
    this.#needsSweep = false;
    await this.#sweeping.run(async () => {
      for (const daemon of await this.#endedRelays()) {
        await daemon.signal("SIGKILL");
        await (await this.#jobOf(daemon, signal)).remove();
        await daemon.remove();
      }
    }, signal).catch((error) => {
      this.#needsSweep = true;
      this.#context.log.debug("cannot clean up after the resync of a mirror yet", {
        reason: reasonOf(error),
      });
    });
  }

  /**
   * Removes the exited relay daemons, which forwarded writes to mirrors during their resyncs. Call this only
   * when no replication daemon sends writes to them any more.
   */
  async removeRelays(): Promise<void> {
    for (const daemon of await this.#endedRelays()) await daemon.remove();
  }

  async #attempt(peer: Peer, options: PassOptions & { lifetime: AbortSignal }): Promise<void> {
    const { image, front, stamper, whileSteady } = this.#parts;
    const { signal, lifetime } = options;
    const layout = await image.layout();
    const link = await openLink(peer, { ...layout, isContinued: false }, { signal });
    let comparedBytes = 0;
    const pending = await stamper.beginResync(peer, {
      signal,
      compare: async () => {
        const found = await findDifferences(peer, { ...options, image });
        comparedBytes = found.comparedBytes;
        return unite(found.extents.data, found.extents.holes);
      },
    });
    // Wait for the volume's blocked writes to complete before starting a resync. Hanging writes cancel a
    // running resync without marking any in-sync mirror as failed. If resyncs restarted at once, an in-sync
    // mirror that blocks the writes would therefore never be dropped.
    await front.drain(signal);
    const learner = await whileSteady(async () => {
      if (await image.sizeBytes() !== layout.sizeBytes) {
        throw new PeerError(peer.id, "the volume has grown meanwhile");
      }
      signal.throwIfAborted();
      return this.#add(link, lifetime);
    });
    const { relay } = learner;
    try {
      await relay.start();
      await this.#copy(peer, { ...options, relay, pending, comparedBytes, signal: relay.signal });
      learner.hasResynced = true;
    } catch (error) {
      // If the relay process has exited, report its exit as the cause, because `error` is then only a
      // consequence.
      if (!(error instanceof PeerError)) await relay.requireAlive().catch((cause) => relay.end(cause));
      await relay.end(error);
      throw relay.signal.reason;
    }
  }

  #add(link: PeerLink, signal: AbortSignal): Learner {
    const { id } = link.peer;
    const patienceMs = this.#context.stepMs / 2;
    const relay = new Relay(this.#context, { link, direction: "send", patienceMs, signal });
    const learner = { relay, hasResynced: false };
    this.#learners.set(id, learner);
    relay.signal.addEventListener("abort", () => {
      this.#learners.delete(id);
      this.#needsSweep = true;
    });
    return learner;
  }

  /**
   * Starts sending the volume's new writes to an outdated mirror, and then copies the blocks that it lacks:
   * those in `pending`, and those in the mirror's dirty bitmap.
   */
  async #copy(
    peer: Peer,
    options: PassOptions & { relay: Relay; pending: BlockRange[]; comparedBytes: number },
  ): Promise<void> {
    const { image, front, stamper } = this.#parts;
    const { relay, pending, signal } = options;
    const layout = await image.layout();
    const setStamp = (stamp: Stamp) => relay.setStamp(stamp, layout.sizeBytes);
    const job = await this.#jobOf(relay.daemon, signal);
    const nodes = branchTo(relay, { path: image.path, ...layout });
    await job.create(nodes);
    await stamper.markIncomplete(peer.id, { pending, setStamp });
    await job.attach("all", nodes.target);
    // Flush before reading the dirty bitmap, because a block is marked in it only when its write completes.
    await front.flush(signal);
    const dirty = await front.dirtyRanges((await front.bitmapOf(peer.id))!, signal);
    const extents = await extentsOf(unite(pending, dirty), { image, peer, signal });
    const channel: Channel = {
      roundTripMs: relay.roundTripMs,
      copy: (slice) => job.copy(slice),
      flush: () => relay.flush(),
      setStamp,
    };
    let recordedMs = performance.now();
    const afterFlush = async ({ data, holes }: Extents) => {
      if (performance.now() - recordedMs < (this.#context.checkpointMs ?? CHECKPOINT_MS)) return;
      await stamper.recordResync(peer.id, { pending: unite(data, holes), channel, signal });
      recordedMs = performance.now();
    };
    await transfer(channel, extents, { ...options, afterFlush });
    await stamper.recordResync(peer.id, { pending: [], channel, signal });
  }

  async #jobOf(relay: Daemon, signal: AbortSignal): Promise<CopyJob> {
    const back = await this.#parts.backs.current();
    if (back === undefined) throw cannot("resync a mirror", "unavailable", "the volume is not mounted");
    return new CopyJob(relay.name, {
      daemon: new Daemon(this.#context, back.name),
      turn: this.#monitor,
      signal,
    });
  }

  async #endedRelays(): Promise<Daemon[]> {
    const isUsed = (name: string) => this.#learners.values().some(({ relay }) => relay.daemon.name === name);
    return (await directories(this.#context.dir))
      .filter((name) => name.startsWith(RELAY_PREFIX) && !isUsed(name))
      .map((name) => new Daemon(this.#context, name));
  }
}

/**
 * Returns the QEMU block nodes for a resync's copy job. The source node reads from the local image, and
 * forwards the volume's new writes to the relay daemon that connects to the mirror. The target node is a
 * second connection to that relay, because a child of a quorum node cannot be shared.
 */
function branchTo(
  { daemon }: Relay,
  { path, sizeBytes, hasTrailer }: { path: string; sizeBytes: number; hasTrailer: boolean },
): JobNodes {
  const server = { type: "unix", path: `../${daemon.name}/nbd` };
  const target = { driver: "nbd", server, export: RELAY_EXPORT, discard: "unmap" };
  const local = failing(
    { driver: "file", filename: path, locking: "off", discard: "ignore" },
    ["write", "write-zeroes", "discard", "flush", "block-status"].map((iotype) => ({ iotype })),
  );
  // Block three kinds of requests that the resync's copy job would send to the outdated mirror:
  // - Flushes, so that no commit waits for the mirror's disk.
  // - Writes to the sector with the version stamp, so that the partly copied mirror never looks up to date.
  // - Requests to write zeros, which reach the mirror by another route; see `CopyJob.attach`.
  const stamps = hasTrailer ? [{ iotype: "write", sector: sizeBytes / STAMP_BYTES - 1 }] : [];
  const children = [local, failing(target, [{ iotype: "flush" }, { iotype: "write-zeroes" }, ...stamps])];
  return {
    source: { driver: "quorum", children, "vote-threshold": 2, "read-pattern": "fifo" },
    target,
    sizeBytes,
  };
}
