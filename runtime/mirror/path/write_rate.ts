/** Rate at which the long queue of 16 MiB is written in a third of a second, as the short one is at 100 Mbit/s. */
const HIGH_BYTES_PER_SECOND = 48 << 20;
/** Shortest interval that is measured, milliseconds. Writes complete in batches, so a shorter one would overstate the rate. */
const MIN_INTERVAL_MS = 400;
/** Time for which a high rate is remembered, milliseconds. */
export const RATE_MEMORY_MS = 10_000;

/** Tells whether a volume has lately been written so fast that a long queue would hardly delay its commits. */
export class WriteRate {
  #last: { nowMs: number; writtenBytes: number } | undefined;
  #highAtMs = -Infinity;

  /** Takes the device's total of written bytes at a monotonic time. */
  isHigh(sample: { nowMs: number; writtenBytes: number }): boolean {
    const last = this.#last ??= sample;
    const intervalMs = sample.nowMs - last.nowMs;
    if (intervalMs >= MIN_INTERVAL_MS) {
      const bytesPerSecond = 1_000 * (sample.writtenBytes - last.writtenBytes) / intervalMs;
      if (bytesPerSecond >= HIGH_BYTES_PER_SECOND) this.#highAtMs = sample.nowMs;
      this.#last = sample;
    }
    return sample.nowMs - this.#highAtMs < RATE_MEMORY_MS;
  }
}
