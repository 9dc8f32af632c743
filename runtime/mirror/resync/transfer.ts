/**
 * Divides the blocks that a copy lacks into slices of about a second, which a {@linkcode Channel} moves one after the other. Between two
 * slices a transfer can pause, record how far it is, and adapt to the link.
 *
 * @module
 */
import { sleep } from "../../lib/async.ts";
import { BLOCK_BYTES, type BlockRange, type PassOptions } from "../contract.ts";
import type { PeerLink } from "../peer_link.ts";
import type { Stamp } from "../stamp.ts";
import { countBlocks, takeBlocks } from "./block_ranges.ts";

/** Number of blocks in flight at first, and at most. */
const [FIRST_WINDOW, MAX_WINDOW] = [4, 192];
/** Size of a slice, in windows, and of one that only probes whether the link can carry more. */
const [SLICE_WINDOWS, PROBE_WINDOWS] = [12, 3];
/** A window that is too small by the first factor has limited the rate itself. The link is then assumed to be faster by the second. */
const [FAR_TOO_SMALL, PROBING_GAIN] = [1.5, 2.5];
/** Largest factor by which the window grows from one slice to the next. */
const MAX_GROWTH = 8;
/** Time for which blocks may queue on the link beyond a round trip, milliseconds. The workload's writes wait behind them. */
const QUEUE_MS = 50;
/** Factor by which a slice may exceed its planned time, and the shortest such limit in milliseconds. It is then repeated with a small window. */
const [OVERRUN, MIN_OVERRUN_MS] = [4, 4_000];
/** Amount that is copied during a flush before the transfer waits for it, bytes. It bounds the duration of the next one. */
const MAX_UNFLUSHED_BYTES = 64 << 20;
/** Time that a flush should take at most, milliseconds. A slow disk gets less data between two, so that none of them times out. */
const FLUSH_MS = 10_000;
/** Amount that even the slowest disk gets between two flushes, bytes. */
const MIN_UNFLUSHED_BYTES = 4 << 20;
/** Interval at which a paused pass asks whether it may continue, milliseconds. */
const PAUSE_MS = 100;

/** Moves blocks between this node's copy and a peer's. Zeros become holes. Failures of the peer are `PeerError`s. */
export interface Channel {
  readonly roundTripMs: number;
  /** Copies blocks. Returns the milliseconds for which they were under way; undefined if it has given up after `limitMs`. */
  copy(slice: Slice): Promise<number | undefined>;
  /** Makes all that was copied durable, and proves that the peer still has the same export. */
  flush(): Promise<void>;
  /** Flushes, and then gives the receiving copy a stamp, durably. */
  setStamp(stamp: Stamp): Promise<void>;
}

/** Opens a channel for an unmounted copy. Its calls reject when `signal` aborts. */
export type OpenChannel = (
  link: PeerLink,
  options: { direction: "send" | "receive"; signal: AbortSignal },
) => Promise<Channel & AsyncDisposable>;

export interface Slice {
  ranges: BlockRange[];
  /** Number of blocks that may be in flight. */
  windowBlocks: number;
  limitMs: number;
}

/** Blocks that a copy lacks, by what the source has there. */
export interface Extents {
  data: BlockRange[];
  holes: BlockRange[];
}

interface Options extends PassOptions {
  /** For the progress: the data that a comparison has covered before, bytes. */
  comparedBytes?: number;
  /** Awaited after each flush, while the transfer goes on. `left` has all blocks that the flush has not covered. */
  afterFlush?(left: Extents): Promise<void>;
}

/** Resolves when the extents are copied. The caller must then flush the channel, or set a stamp. */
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
      // The disk writes some slices while the link carries the next ones. The caller flushes the last one.
      const isLast = left.data.length + left.holes.length === 0;
      if (!isLast && (!isFlushing || unflushedBytes >= Math.min(flushableBytes, MAX_UNFLUSHED_BYTES))) {
        await flushed;
        flushed = flush(unflushedBytes).then(() => options.afterFlush?.(left)).finally(() =>
          isFlushing = false
        );
        [isFlushing, unflushedBytes] = [true, 0];
        flushed.catch(() => {}); // thrown where it is awaited
      }
      await report();
      await pace(bytes);
    }
  } finally {
    await flushed;
  }
}

/** Yields the size of the data in each slice that is copied, and what is left. The holes go first, because they make room. */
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

/** Returns a rate limiter: a function that sleeps as long as needed after `bytes` were transferred, and while the pass is paused. */
export function pacer({ bytesPerSecond, isPaused, signal }: PassOptions): (bytes: number) => Promise<void> {
  let lastMs = performance.now();
  return async (bytes) => {
    const leftMs = lastMs + 1_000 * bytes / bytesPerSecond - performance.now();
    if (leftMs > 0) await sleep(leftMs, signal);
    while (isPaused?.()) await sleep(PAUSE_MS, signal);
    lastMs = performance.now();
  };
}
