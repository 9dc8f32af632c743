/**
 * Whose fault it is that a holder gets no answer from its mirrors, and what the holder does about it. Another node, the witness,
 * probes both sides. This is a heuristic, on which no confirmed write depends; see docs/explanations/failover.md.
 *
 * @module
 */
import { canFailOver } from "../../volumes/core/lease.ts";
import { isSingleImage, mirrorsInSync } from "../../volumes/core/mirroring.ts";
import type { Register } from "../../volumes/core/register.ts";

/** Time for which a witness keeps the verdict `holder`, milliseconds. A bad link has good moments. */
export const KEEP_VERDICT_MS = 30_000;
/** Further time for a silent mirror if both nodes are well, milliseconds. */
export const GRACE_MS = 3_000;
/** Time after which a holder continues alone although no verdict has cleared it, milliseconds. No mirror could take over. */
export const PATIENCE_MS = 60_000;
/** Shares of lost probes up to which a link is good, and from which it is bad. */
const [GOOD_LOSS, BAD_LOSS] = [0.03, 0.15];

export const VERDICTS = ["mirror", "neither", "holder", "unsure"] as const;

/**
 * Who is at fault:
 *
 * - `mirror`: the witness reaches the holder, and no mirror well
 * - `neither`: it reaches both well, so the cause is a disk, load, or the link between the two
 * - `holder`: it reaches a mirror well and the holder badly; that mirror takes over
 * - `unsure`: it reaches neither well, which may be its own fault, or the holder's agent is starved
 */
export type Verdict = typeof VERDICTS[number];

/** How well a witness reaches a node. */
export interface Reach {
  /** Share of the probes that the node's kernel has not answered, from 0 to 1. */
  loss: number;
  /** Whether its agent has answered a call meanwhile. */
  isResponsive: boolean;
}

/** What a witness has measured. A witness that is a mirror itself is not among `mirrors`. */
export interface Evidence {
  holder: Reach;
  mirrors: readonly Reach[];
}

/** Reports whether a node is fit to take over. */
export function isWell({ loss, isResponsive }: Reach): boolean {
  return loss <= GOOD_LOSS && isResponsive;
}

/** Reports whether a link loses so many packets that mirrored writes would keep stalling. */
export function isLossy({ loss }: Pick<Reach, "loss">): boolean {
  return loss >= BAD_LOSS;
}

/** Returns the verdict on a measurement over several seconds. */
export function judge({ holder, mirrors }: Evidence): Verdict {
  const allMirrors = (test: (mirror: Reach) => boolean) => mirrors.length > 0 && mirrors.every(test);
  if (holder.loss < 1 && allMirrors(({ loss }) => loss === 1)) return "mirror";
  if (isLossy(holder)) return mirrors.some(isWell) ? "holder" : "unsure";
  if (!isWell(holder)) return "unsure";
  return allMirrors((mirror) => isLossy(mirror) || !mirror.isResponsive) ? "mirror" : "neither";
}

/** Returns the verdict on a brief measurement, which can only clear the holder; undefined if a long one is needed. */
export function judgeBriefly(evidence: Evidence): Verdict | undefined {
  const verdict = judge(evidence);
  return evidence.holder.loss === 0 && verdict !== "unsure" ? verdict : undefined;
}

/** Returns the ids of the nodes that a holder asks before it drops its mirrors; none if no mirror could take over anyway. */
export function witnessesOf(value: Register): string[] {
  const mirrors = mirrorsInSync(value);
  if (!canFailOver(value) || isSingleImage(value) || mirrors.length === 0) return [];
  return [...new Set([...value.voters, ...mirrors].map(({ nodeId }) => nodeId))]
    .filter((nodeId) => nodeId !== value.holder);
}

/** A holder's reaction to the verdicts during one stall of its mirrors. Without a verdict it drops nothing. */
export class Suspicion {
  #firstMs: number | undefined;
  /** Time since which all verdicts were `neither`. */
  #clearedMs: number | undefined;

  /**
   * Records a verdict, and reports whether the mirrors may be dropped. `needsGrace` means that they are the last ones, and that
   * an answer of theirs may still come. `nowMs` is monotonic time.
   */
  allowsDrop(verdict: Verdict, { nowMs, needsGrace }: { nowMs: number; needsGrace: boolean }): boolean {
    this.#firstMs ??= nowMs;
    this.#clearedMs = verdict === "neither" ? this.#clearedMs ?? nowMs : undefined;
    if (verdict === "mirror" || nowMs - this.#firstMs >= PATIENCE_MS) return true;
    return this.#clearedMs !== undefined && (!needsGrace || nowMs - this.#clearedMs >= GRACE_MS);
  }
}
