import { runCommand } from "../../lib/command.ts";
import { reasonOf } from "../../lib/errors.ts";
import type { CopyContext } from "../context.ts";

/**
 * If a volume's health probe times out but at least this many bytes were written meanwhile, the link or disk
 * counts as saturated and not as failed. A lower threshold would not do, because small amounts also get
 * through a link that loses packets.
 */
export const SATURATED_BYTES = 256 << 10;
const TIMEOUT_MS = 10_000;

/**
 * Detects whether the health probe of a mirror is slow only because it is queued behind the volume's data.
 *
 * It counts the TCP bytes that the mirrors acknowledge in the second half of the probe's timeout. Counting
 * completed writes would be too late, because QEMU answers parallel writes together, which takes seconds on a
 * slow link. A hanging mirror is still detected: only a few MiB are sent without its answer, so the count
 * soon stops.
 */
export class SaturationWatch implements Disposable {
  readonly #context: Pick<CopyContext, "inNetwork" | "log">;
  readonly #addresses: readonly string[];
  readonly #timer: ReturnType<typeof setTimeout>;
  #halfway: Promise<number> | undefined;

  /**
   * Starts measuring how much TCP data a volume's mirrors acknowledge during a health probe. Call this when
   * the probe starts. `probeMs` is the probe's timeout. `addresses` are the mirrors' NBD servers, as
   * `[host]:port`.
   */
  constructor(
    context: Pick<CopyContext, "inNetwork" | "log">,
    { addresses, probeMs }: { addresses: readonly string[]; probeMs: number },
  ) {
    this.#context = context;
    this.#addresses = addresses;
    this.#timer = setTimeout(() => this.#halfway = this.#acknowledgedBytes(), probeMs / 2);
  }

  /**
   * Returns whether the link to the mirrors is only slow because it is saturated, rather than broken. That is
   * so if the mirrors have acknowledged enough TCP data during the second half of a health probe's timeout.
   * Never throws.
   */
  async isSaturated(): Promise<boolean> {
    const before = await this.#halfway;
    return before !== undefined && await this.#acknowledgedBytes() - before >= SATURATED_BYTES / 2;
  }

  [Symbol.dispose](): void {
    clearTimeout(this.#timer);
  }

  /**
   * Returns the total bytes acknowledged on the TCP connections to the mirrors, or NaN if that is unknown.
   */
  async #acknowledgedBytes(): Promise<number> {
    if (this.#addresses.length === 0) return NaN;
    const { inNetwork, log } = this.#context;
    const args = ["-Htin", "state", "established", this.#addresses.map((each) => `dst ${each}`).join(" or ")];
    try {
      const { code, stdout, stderr } = await inNetwork(() =>
        runCommand({ program: "ss", args, timeoutMs: TIMEOUT_MS })
      );
      if (code !== 0) throw new Error(stderr.trim());
      return stdout.matchAll(/\bbytes_acked:(\d+)/g).reduce((sum, [, bytes]) => sum + Number(bytes), 0);
    } catch (error) {
      log.warn("cannot tell whether the link to a mirror is saturated", { reason: reasonOf(error) });
      return NaN;
    }
  }
}
