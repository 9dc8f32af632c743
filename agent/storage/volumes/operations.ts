import type { OnProgress } from "../../../runtime/lib/progress.ts";
import type { OperationKind, OperationState } from "../../../runtime/lib/wording/progress_text.ts";

/**
 * `WINDOW_MS` is the time over which a transfer rate is averaged. `SAMPLE_MS` is the minimum interval between
 * its samples. Both are in milliseconds.
 */
const [WINDOW_MS, SAMPLE_MS] = [30_000, 1_000];

export interface OperationOptions {
  kind: OperationKind;
  /** Name of the node to show in the operation's description. Defaults to this node. */
  node?: string;
  /** The expected number of bytes, used until a progress report gives another total. */
  totalBytes?: number;
}

/** A running operation on a volume. It is listed until it is disposed. */
export interface Operation extends Disposable {
  /**
   * Reports progress. Cheap enough to call for each chunk. A lower byte count than before means that the
   * operation has begun another pass over the data.
   */
  report: OnProgress;
}

/**
 * Tracks this node's long-running volume operations, such as backups and resyncs, only so that their progress
 * can be shown.
 */
export class VolumeOperations {
  readonly #nodeName: string;
  readonly #running = new Set<Required<OperationOptions> & { volume: string; meter: RateMeter }>();

  constructor(nodeName: string) {
    this.#nodeName = nodeName;
  }

  /** Registers an operation on the volume with this name. The volume need not exist yet. */
  begin(volume: string, { kind, node = this.#nodeName, totalBytes = 0 }: OperationOptions): Operation {
    const entry = { volume, kind, node, totalBytes, meter: new RateMeter(performance.now()) };
    this.#running.add(entry);
    return {
      report({ doneBytes, totalBytes = entry.totalBytes }) {
        entry.totalBytes = totalBytes;
        entry.meter.record(doneBytes, performance.now());
      },
      [Symbol.dispose]: () => void this.#running.delete(entry),
    };
  }

  /**
   * Returns the running operations, oldest first. A total that has been exceeded is reported as 0, which
   * means unknown.
   */
  list(): (OperationState & { volume: string; kind: OperationKind })[] {
    return Array.from(this.#running, ({ meter, totalBytes, ...names }) => ({
      ...names,
      doneBytes: Math.round(meter.bytes),
      totalBytes: totalBytes < meter.bytes ? 0 : Math.round(totalBytes),
      bytesPerSecond: Math.round(meter.bytesPerSecond(performance.now())),
    }));
  }
}

/** Measures how fast a count of bytes has grown lately. Without new counts, the rate falls to zero. */
class RateMeter {
  bytes = 0;
  /** Samples of the byte count, oldest first. All but the oldest are within the last `WINDOW_MS`. */
  #samples: { bytes: number; atMs: number }[];

  constructor(nowMs: number) {
    this.#samples = [{ bytes: 0, atMs: nowMs }];
  }

  record(bytes: number, nowMs: number): void {
    if (bytes < this.bytes) this.#samples = [{ bytes, atMs: nowMs }];
    this.bytes = bytes;
    if (nowMs - this.#samples.at(-1)!.atMs < SAMPLE_MS) return;
    this.#samples.push({ bytes, atMs: nowMs });
    while (nowMs - this.#samples[1].atMs >= WINDOW_MS) this.#samples.shift();
  }

  bytesPerSecond(nowMs: number): number {
    this.record(this.bytes, nowMs);
    const [{ bytes, atMs }] = this.#samples;
    return (this.bytes - bytes) / Math.max(SAMPLE_MS, nowMs - atMs) * 1_000;
  }
}
