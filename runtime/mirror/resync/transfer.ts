/**
 * Divides the blocks that a copy lacks into slices of about a second, which a {@linkcode Channel} copies one
 * after the other. Between two slices, a transfer can pause, record its progress, and adapt to the link.
 *
 * @module
 */
import { sleep } from "../../lib/async.ts";
import { BLOCK_BYTES, type BlockRange, type PassOptions } from "../contract.ts";
import type { PeerLink } from "../peer_link.ts";
import type { Stamp } from "../stamp.ts";
import { countBlocks, takeBlocks } from "./block_ranges.ts";

/** Initial and maximum number of blocks that the resync of a mirror has in flight at once. */
const [FIRST_WINDOW, MAX_WINDOW] = [4, 192];
/**
 * Amount of data that a resync copies in one step (a slice), as a multiple of the number of blocks in flight.
 * The first value is for regular slices, the second for short slices that test whether the link can carry
 * more.
 */
const [SLICE_WINDOWS, PROBE_WINDOWS] = [12, 3];
/**
 * Constants for adapting the number of blocks that a resync has in flight (the window) to the link's speed.
 * If the measured rate needs a window at least `FAR_TOO_SMALL` times the current one, the window was the
 * bottleneck, not the link. The link is then assumed to be `PROBING_GAIN` times as fast as measured.
 */
const [FAR_TOO_SMALL, PROBING_GAIN] = [1.5, 2.5];
/** Largest factor by which the number of blocks in flight grows from one step of a resync to the next. */
const MAX_GROWTH = 8;
/**
 * How long a resync's blocks may wait in the queue of the network link, in addition to one round trip, in
 * milliseconds. The workload's writes wait behind these blocks.
 */
const QUEUE_MS = 50;
/**
 * A resync copies blocks in steps. A step counts as too slow once it has taken `OVERRUN` times as long as
 * planned, and at least `MIN_OVERRUN_MS` milliseconds. It is then canceled, and repeated with fewer blocks in
 * flight.
 */
const [OVERRUN, MIN_OVERRUN_MS] = [4, 4_000];
/**
 * Maximum number of bytes that a resync copies while a flush to disk is still running. It then waits for that
 * flush. This limits how long the next flush takes.
 */
const MAX_UNFLUSHED_BYTES = 64 << 20;
/**
 * Target for the maximum duration of a flush, in milliseconds. A slow disk gets less data between two
 * flushes, so that no flush times out.
 */
const FLUSH_MS = 10_000;
/** Minimum amount that is copied between two flushes, even to the slowest disk, in bytes. */
const MIN_UNFLUSHED_BYTES = 4 << 20;
/** How often a paused resync or comparison checks whether it may continue, in milliseconds. */
const PAUSE_MS = 100;

/**
 * Copies blocks between this node's copy of a volume and a peer's. Zeros become holes. Failures of the peer
 * are `PeerError`s.
 */
export interface Channel {
  readonly roundTripMs: number;
  /**
   * Copies a batch of blocks between the two copies of the volume. Returns the duration in milliseconds, or
   * undefined if the batch was canceled because it exceeded its `limitMs`.
   */
  copy(slice: Slice): Promise<number | undefined>;
  /**
   * Makes all copied blocks durable. Also verifies that the other node's NBD export has not been restarted
   * meanwhile, which could have lost writes.
   */
  flush(): Promise<void>;
  /** Flushes the copied blocks, and then durably writes a version stamp to the receiving copy. */
  setStamp(stamp: Stamp): Promise<void>;
}

/**
 * Opens a channel that transfers blocks between an unmounted copy of a volume and a copy on another node. The
 * channel's calls reject when `signal` aborts.
 */
export type OpenChannel = (
  link: PeerLink,
  options: { direction: "send" | "receive"; signal: AbortSignal },
) => Promise<Channel & AsyncDisposable>;

export interface Slice {
  ranges: BlockRange[];
  /** Maximum number of disk blocks that may be in flight at a time during a resync. */
  windowBlocks: number;
  limitMs: number;
}

/**
 * The block ranges that a resync must transfer to a volume copy, split by whether the source has data or a
 * hole there.
 */
export interface Extents {
  data: BlockRange[];
  holes: BlockRange[];
}

interface Options extends PassOptions {
  /**
   * Amount of data that was compared between the two copies before this transfer, in bytes. Used for progress
   * reports.
   */
  comparedBytes?: number;
  /**
   * Called and awaited after each flush to disk, while the copying continues. `left` has all blocks that were
   * not yet copied and flushed.
   */
  afterFlush?(left: Extents): Promise<void>;
}

/**
 * Copies the blocks in `extents` between two volume copies. To make them durable, the caller must then call
 * the channel's `flush` or `setStamp`.
 */
export async function transfer(channel: Channel, extents: Extents, options: Options): Promise<void> {
  const pace = pacer(options);
  let leftBytes = BLOCK_BYTES * countBlocks(extents.data);
  const totalBytes = Math.max(leftBytes, options.comparedBytes ?? 0);
  const report = () => options.onProgress?.({ doneBytes: totalBytes - leftBytes, totalBytes, leftBytes });
  let flushed = Promise.resolve();
  let isFlushing = false;
  let unflushedBytes = 0;
  let flushableBytes = MIN_UNFLUSHED_BYTES;
  const flush = async (bytes: number) => {
    const startedMs = performance.now();
    await channel.flush();
    const bytesPerMs = bytes / Math.max(1, performance.now() - startedMs);
    flushableBytes = Math.max(MIN_UNFLUSHED_BYTES, bytesPerMs * FLUSH_MS);
  };
  const maxSliceBytes = () => Math.min(options.bytesPerSecond, flushableBytes);
  await report();
  try {
    for await (const { bytes, left } of copySlices(channel, extents, maxSliceBytes)) {
      leftBytes -= bytes;
      unflushedBytes += bytes;
      // Flush in the background, so that the disk writes earlier slices while the link carries the next ones.
      // The caller flushes the last slice.
      const isLast = left.data.length + left.holes.length === 0;
      if (!isLast && (!isFlushing || unflushedBytes >= Math.min(flushableBytes, MAX_UNFLUSHED_BYTES))) {
        await flushed;
        flushed = flush(unflushedBytes).then(() => options.afterFlush?.(left)).finally(() =>
          isFlushing = false
        );
        [isFlushing, unflushedBytes] = [true, 0];
        flushed.catch(() => {}); // the error is thrown where `flushed` is awaited
      }
      await report();
      await pace(bytes);
    }
  } finally {
    await flushed;
  }
}

/**
 * Copies ranges of a disk image (extents) in slices of limited size. After each slice, yields the bytes of
 * data copied and the remaining extents. Holes are copied first, because they free space.
 */
async function* copySlices(
  channel: Channel,
  left: Extents,
  maxSliceBytes: () => number,
): AsyncGenerator<{ bytes: number; left: Extents }> {
  const windowMs = 2 * channel.roundTripMs + QUEUE_MS;
  const overrunMs = Math.max(MIN_OVERRUN_MS, OVERRUN * SLICE_WINDOWS * windowMs);
  for (const kind of ["holes", "data"] as const) {
    for (let windowBlocks = FIRST_WINDOW, windows = PROBE_WINDOWS; left[kind].length > 0;) {
      const maxBlocks = kind === "data" ? Math.ceil(maxSliceBytes() / BLOCK_BYTES) : Infinity;
      const [ranges, rest] = takeBlocks(left[kind], Math.min(windows * windowBlocks, maxBlocks));
      const limitMs = windowBlocks > FIRST_WINDOW ? overrunMs : Infinity;
      const busyMs = await channel.copy({ ranges, windowBlocks, limitMs });
      if (busyMs === undefined) {
        windowBlocks = FIRST_WINDOW;
        continue;
      }
      const count = countBlocks(ranges);
      const fitting = Math.ceil(count * windowMs / busyMs);
      const isFarTooSmall = fitting > FAR_TOO_SMALL * windowBlocks + 1;
      const wanted = isFarTooSmall ? Math.ceil(PROBING_GAIN * fitting) : fitting;
      windowBlocks = Math.min(wanted, MAX_GROWTH * windowBlocks, MAX_WINDOW);
      windows = isFarTooSmall && windowBlocks < MAX_WINDOW ? PROBE_WINDOWS : SLICE_WINDOWS;
      left = { ...left, [kind]: rest };
      yield { bytes: kind === "data" ? count * BLOCK_BYTES : 0, left };
    }
  }
}

/**
 * Returns a rate limiter for a resync or comparison: a function that sleeps as long as needed after `bytes`
 * were transferred, and for as long as `isPaused` returns true.
 */
export function pacer({ bytesPerSecond, isPaused, signal }: PassOptions): (bytes: number) => Promise<void> {
  let lastMs = performance.now();
  return async (bytes) => {
    const leftMs = lastMs + 1_000 * bytes / bytesPerSecond - performance.now();
    if (leftMs > 0) await sleep(leftMs, signal);
    while (isPaused?.()) await sleep(PAUSE_MS, signal);
    lastMs = performance.now();
  };
}
