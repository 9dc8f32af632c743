/**
 * Decides whose fault it is when a primary gets no response from its mirrors, and what the primary does about
 * it. Another node, the witness, probes both sides. This is a heuristic, on which no acknowledged write
 * depends. See docs/explanations/failover.md.
 *
 * @module
 */
import { canFailOver } from "../../volumes/core/lease.ts";
import { isSingleImage, mirrorsInSync } from "../../volumes/core/mirroring.ts";
import type { Register } from "../../volumes/core/register.ts";

/**
 * How long a third node (the witness) keeps its verdict that a volume's primary is at fault for stalled
 * writes, in milliseconds. The verdict is kept because even a bad link works at times, and a new measurement
 * could then clear the primary by chance.
 */
export const KEEP_VERDICT_MS = 30_000;
/**
 * Additional time that a volume's primary waits for an unresponsive mirror if a third node (the witness)
 * finds both of them healthy, in milliseconds.
 */
export const GRACE_MS = 3_000;
/**
 * Time after which a volume's primary drops its unresponsive mirrors, even if no third node has confirmed
 * that they are at fault, in milliseconds. This is safe, because a mirror that could take over would have
 * done so by then. Without this limit, waiting for a verdict could cause a lasting outage.
 */
export const PATIENCE_MS = 60_000;
/** Fractions of lost probes: a link is good up to `GOOD_LOSS`, and bad from `BAD_LOSS` on. */
const [GOOD_LOSS, BAD_LOSS] = [0.03, 0.15];

export const VERDICTS = ["mirror", "neither", "holder", "unsure"] as const;

/**
 * A third node's (the witness's) verdict on why the writes from a volume's primary to its mirrors have
 * stalled:
 *
 * - `mirror`: the witness reaches the primary, but has no good connection to any mirror
 * - `neither`: both connections are good, so the cause is a disk, load, or the link between primary and
 *   mirror
 * - `holder`: the connection to a mirror is good and the one to the primary is bad; that mirror takes over
 * - `unsure`: neither connection is good, which may be the witness's own fault, or the primary's agent is
 *   starved
 */
export type Verdict = typeof VERDICTS[number];

/**
 * The quality of the connection to a volume's primary or mirror, as measured by a third node (the witness).
 */
export interface Reach {
  /** Fraction of the probes that the node's kernel has not answered, from 0 to 1. */
  loss: number;
  /** Whether the node's agent has responded to a call during the measurement. */
  isResponsive: boolean;
}

/**
 * The packet loss that a third node (the witness) has measured to a volume's primary and mirrors. If the
 * witness is itself a mirror, it is not included in `mirrors`.
 */
export interface Evidence {
  holder: Reach;
  mirrors: readonly Reach[];
}

/** Returns whether a node responds and loses so few packets that it could take over as a volume's primary. */
export function isWell({ loss, isResponsive }: Reach): boolean {
  return loss <= GOOD_LOSS && isResponsive;
}

/** Reports whether a link loses so many packets that mirrored writes would keep stalling. */
export function isLossy({ loss }: Pick<Reach, "loss">): boolean {
  return loss >= BAD_LOSS;
}

/**
 * Decides whether a volume's primary or its mirrors are at fault, from the packet loss that a third node has
 * measured to each of them over several seconds.
 */
export function judge({ holder, mirrors }: Evidence): Verdict {
  const allMirrors = (test: (mirror: Reach) => boolean) => mirrors.length > 0 && mirrors.every(test);
  if (holder.loss < 1 && allMirrors(({ loss }) => loss === 1)) return "mirror";
  if (isLossy(holder)) return mirrors.some(isWell) ? "holder" : "unsure";
  if (!isWell(holder)) return "unsure";
  return allMirrors((mirror) => isLossy(mirror) || !mirror.isResponsive) ? "mirror" : "neither";
}

/**
 * Decides from a brief measurement of packet loss whether a volume's primary or its mirrors are at fault. The
 * measurement is conclusive only if the primary has lost no packets. Returns undefined if a long measurement
 * is needed.
 */
export function judgeBriefly(evidence: Evidence): Verdict | undefined {
  const verdict = judge(evidence);
  return evidence.holder.loss === 0 && verdict !== "unsure" ? verdict : undefined;
}

/**
 * Returns the ids of the nodes (witnesses) that a volume's primary asks who is at fault before it drops
 * mirrors that have stalled. Returns an empty list if no mirror could take over anyway.
 */
export function witnessesOf(value: Register): string[] {
  const mirrors = mirrorsInSync(value);
  if (!canFailOver(value) || isSingleImage(value) || mirrors.length === 0) return [];
  return [...new Set([...value.voters, ...mirrors].map(({ nodeId }) => nodeId))]
    .filter((nodeId) => nodeId !== value.holder);
}

/**
 * Decides whether a volume's primary may continue without its stalled mirrors. It relies on the verdicts of
 * third nodes (witnesses) on which side is at fault, and allows nothing without a verdict. Each stall gets a
 * new instance.
 */
export class StallVerdicts {
  #firstMs: number | undefined;
  /**
   * Time since which the witness nodes have reported that both the primary and its mirrors are well reachable
   * (the verdict `neither`), in monotonic milliseconds.
   */
  #clearedMs: number | undefined;

  /**
   * Returns whether a volume's primary may continue without the mirrors that stall its writes. `verdict` is
   * another node's opinion on whether the primary or the mirrors are at fault. If `needsGrace` is set, the
   * primary waits longer, because these are its last mirrors and they may still respond. `nowMs` is monotonic
   * time.
   */
  allowsDrop(verdict: Verdict, { nowMs, needsGrace }: { nowMs: number; needsGrace: boolean }): boolean {
    this.#firstMs ??= nowMs;
    this.#clearedMs = verdict === "neither" ? this.#clearedMs ?? nowMs : undefined;
    if (verdict === "mirror" || nowMs - this.#firstMs >= PATIENCE_MS) return true;
    return this.#clearedMs !== undefined && (!needsGrace || nowMs - this.#clearedMs >= GRACE_MS);
  }
}
