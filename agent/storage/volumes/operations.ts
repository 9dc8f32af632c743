import type { OnProgress } from "../../../runtime/lib/progress.ts";
import type { OperationKind, OperationState } from "../../../runtime/lib/wording/progress_text.ts";

/** Time over which a rate is averaged, and the minimum interval between its samples, milliseconds. */
const [WINDOW_MS, SAMPLE_MS] = [30_000, 1_000];

export interface OperationOptions {
  kind: OperationKind;
  /** Name of the node that the text names; this one by default. */
  node?: string;
  /** Expected amount, until a report has another. */
  totalBytes?: number;
}

/** Work on a volume that is listed until its disposal. */
export interface Operation extends Disposable {
  /** Cheap enough for each chunk. Fewer bytes than before begin a new pass. */
  report: OnProgress;
}

/** The work of this node that takes longer with more data, such as backups and catch-ups. It is kept only to be shown. */
export class VolumeOperations {
  readonly #nodeName: string;
  readonly #running = new Set<Required<OperationOptions> & { volume: string; meter: RateMeter }>();

  constructor(nodeName: string) {
    this.#nodeName = nodeName;
  }

  /** Begins to list an operation on the volume with this name, which need not exist yet. */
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

  /** Returns the running operations, the oldest first. A total that was exceeded counts as unknown. */
  list(): (OperationState & { volume: string })[] {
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
  /** The oldest first. Only that one may be older than the window. */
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
