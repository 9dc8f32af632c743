import { runCommand } from "../../lib/command.ts";
import { reasonOf } from "../../lib/errors.ts";
import type { CopyContext } from "../context.ts";

/**
 * If at least this many bytes are written during a probe, the link or disk counts as saturated and not as
 * failed. Smaller amounts also get through a link that loses packets.
 */
export const SATURATED_BYTES = 256 << 10;
const TIMEOUT_MS = 10_000;

/**
 * Detects whether a probe is slow only because it is queued behind data. Completed writes do not show this in
 * time, because QEMU answers parallel writes together, which takes seconds on a slow link. So this class
 * counts the TCP bytes that the mirrors acknowledge in the second half of the probe. That cannot hide a
 * hanging mirror, because only a few MiB are sent without the mirror's answer.
 */
export class SaturationWatch implements Disposable {
  readonly #context: Pick<CopyContext, "inNetwork" | "log">;
  readonly #addresses: readonly string[];
  readonly #timer: ReturnType<typeof setTimeout>;
  #halfway: Promise<number> | undefined;

  /**
   * Create the watch at the start of a probe that takes at most `probeMs`. `addresses` are the mirrors'
   * exports, as `[host]:port`.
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
   * Returns whether the mirrors have acknowledged enough data since the middle of the probe to show
   * saturation. Never throws.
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
