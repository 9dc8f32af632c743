/**
 * Write rate above which the request queue of a volume's loop device is enlarged to 16 MiB, in bytes per
 * second. At this rate, 16 MiB are written in a third of a second. The normal, shorter queue takes equally
 * long to drain at 100 Mbit/s.
 */
const HIGH_BYTES_PER_SECOND = 48 << 20;
/**
 * Shortest interval over which the write rate is measured, in milliseconds. Writes complete in batches, so a
 * shorter interval would overstate the rate.
 */
const MIN_INTERVAL_MS = 400;
/** How long a high write rate is remembered, in milliseconds. */
export const RATE_MEMORY_MS = 10_000;

/**
 * Detects whether a volume's recent write throughput was high. At a high throughput, the loop device can have
 * a longer request queue without noticeably delaying commits.
 */
export class WriteRate {
  #last: { nowMs: number; writtenBytes: number } | undefined;
  #highAtMs = -Infinity;

  /**
   * Records a sample, and returns whether the write rate has recently been high. The sample is the device's
   * total of written bytes at a monotonic time.
   */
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
