import type { PullProgress } from "../../runtime/image/mod.ts";

/** Minimum interval between progress reports, milliseconds. */
const REPORT_MS = 1_000;

/** Reports the progress of a volume transfer, at most once per second. */
export class CopyProgress {
  readonly #options: { name: string; totalBytes: number; report?: (progress: PullProgress) => void };
  #bytes = 0;
  #reported = { bytes: 0, atMs: performance.now() };

  constructor(options: { name: string; totalBytes: number; report?: (progress: PullProgress) => void }) {
    this.#options = options;
  }

  add(bytes: number): void {
    this.#bytes += bytes;
    const { name: digest, totalBytes, report } = this.#options;
    const nowMs = performance.now();
    const elapsedMs = nowMs - this.#reported.atMs;
    if (elapsedMs < REPORT_MS) return;
    const bytesPerSecond = (this.#bytes - this.#reported.bytes) / elapsedMs * 1_000;
    this.#reported = { bytes: this.#bytes, atMs: nowMs };
    report?.({ digest, status: "copying", bytes: this.#bytes, totalBytes, bytesPerSecond });
  }
}
