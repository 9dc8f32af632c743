/**
 * The failures in which a node may have lost writes that were not synced. Each node publishes its own in a
 * tag, from which `hypercore check` answers whether data was lost.
 *
 * @module
 */

/** Number of volumes whose forced unmounts a node remembers. Earlier ones still count as a failure. */
export const MAX_FORCED_UNMOUNTS = 32;

/** A node's failures. All times are in milliseconds since 1970. */
export interface WriteLosses {
  /**
   * When the node last learned of a crash of its machine, forced an unmount, or continued a volume that was
   * not unmounted cleanly. Zero if it never has.
   */
  failedAtMs: number;
  /** The time of each volume's latest forced unmount, by volume id, oldest first. */
  forced: ReadonlyMap<string, number>;
}

export const NO_LOSSES: WriteLosses = { failedAtMs: 0, forced: new Map() };

/** Returns the failures with a forced unmount added. */
export function withForcedUnmount(
  { forced }: WriteLosses,
  { volumeId, atMs }: { volumeId: string; atMs: number },
): WriteLosses {
  const others = [...forced].filter(([id]) => id !== volumeId).slice(1 - MAX_FORCED_UNMOUNTS);
  return { failedAtMs: atMs, forced: new Map(others).set(volumeId, atMs) };
}

/** Returns the text `TIME,ID=TIME,…`. */
export function encodeLosses({ failedAtMs, forced }: WriteLosses): string {
  return [failedAtMs, ...Array.from(forced, ([id, atMs]) => `${id}=${atMs}`)].join();
}

/** Reverses {@linkcode encodeLosses}. Skips the parts that are malformed. */
export function decodeLosses(text = ""): WriteLosses {
  const [first, ...rest] = text.split(",");
  const forced = rest.map((part) => part.split("=")).filter(([, time]) => timeOf(time) > 0);
  return { failedAtMs: timeOf(first), forced: new Map(forced.map(([id, time]) => [id, timeOf(time)])) };
}

function timeOf(text = ""): number {
  return /^\d{1,15}$/.test(text) ? Number(text) : 0;
}
