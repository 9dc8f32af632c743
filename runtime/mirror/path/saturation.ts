import { runCommand } from "../../lib/command.ts";
import { reasonOf } from "../../lib/errors.ts";
import type { CopyContext } from "../context.ts";

/** Progress during a probe that shows a saturated link or disk. Less also trickles through a link that loses packets. */
export const SATURATED_BYTES = 256 << 10;
const TIMEOUT_MS = 10_000;

/**
 * Tells whether a probe only waits behind data. Completed writes do not show that in time: QEMU answers parallel ones together, after
 * seconds on a slow link. So this counts what the mirrors' kernels acknowledge in the second half of the probe. That cannot hide a
 * mirror that hangs, because only a few MiB are sent without its answer.
 */
export class SaturationWatch implements Disposable {
  readonly #context: Pick<CopyContext, "inNetwork" | "log">;
  readonly #addresses: readonly string[];
  readonly #timer: ReturnType<typeof setTimeout>;
  #halfway: Promise<number> | undefined;

  /** Begins with a probe of at most `probeMs`. `addresses` are those of the exports, as `[host]:port`. */
  constructor(
    context: Pick<CopyContext, "inNetwork" | "log">,
    { addresses, probeMs }: { addresses: readonly string[]; probeMs: number },
  ) {
    this.#context = context;
    this.#addresses = addresses;
    this.#timer = setTimeout(() => this.#halfway = this.#acknowledgedBytes(), probeMs / 2);
  }

  /** Reports whether enough data has arrived until now. Never throws. */
  async isSaturated(): Promise<boolean> {
    const before = await this.#halfway;
    return before !== undefined && await this.#acknowledgedBytes() - before >= SATURATED_BYTES / 2;
  }

  [Symbol.dispose](): void {
    clearTimeout(this.#timer);
  }

  /** Returns the sum over the connections; NaN if it is unknown. */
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
