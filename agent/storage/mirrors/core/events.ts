import { copiesOf, hasImage, minCopiesOf, mirrorWarnings } from "../../volumes/core/mirroring.ts";
import type { Register } from "../../volumes/core/register.ts";

/**
 * Returns the events for `hypercore events` that describe a change of a volume's replicated state. Every node
 * derives them itself, so that all nodes show them.
 */
export function eventsBetween(before: Register, after: Register): string[] {
  if (!hasImage(before) || !hasImage(after)) return [];
  const volume = `volume "${after.name}"`;
  const events: string[] = [];
  if (before.holder !== after.holder) {
    events.push(
      `${volume} of node "${before.holderName}" continues with the copy on node "${after.holderName}"`,
    );
  }
  const [was, is] = [before, after].map((value) =>
    new Set(copiesOf(value).filter(({ isInSync }) => isInSync).map(({ nodeName }) => nodeName))
  );
  for (const node of was.symmetricDifference(is)) {
    const state = is.has(node)
      ? "in sync"
      : copiesOf(after).some(({ nodeName }) => nodeName === node)
      ? "no longer in sync"
      : "removed";
    events.push(`the copy of ${volume} on node "${node}" is ${state}`);
  }
  if (minCopiesOf(before) !== minCopiesOf(after)) {
    events.push(`min_copies of ${volume} has changed from ${minCopiesOf(before)} to ${minCopiesOf(after)}`);
  }
  const warnings = mirrorWarnings(after).filter((text) => !mirrorWarnings(before).includes(text));
  return [...events, ...warnings.map((text) => `${volume}: ${text}`)];
}
