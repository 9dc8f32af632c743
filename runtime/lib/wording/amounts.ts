/**
 * Formats counts and ages in full words, for use in sentences. Also runs in browsers.
 *
 * @module
 */

/** Formats a count with a noun whose plural ends in "s": `1 node`, `3 nodes`. */
export function countOf(count: number, noun: string): string {
  return `${count} ${noun}${count === 1 ? "" : "s"}`;
}

/** Formats an age in milliseconds, rounded down: `less than a minute`, `9 minutes`, `26 hours`, `4 days`. */
export function ageText(ms: number): string {
  const minutes = Math.floor(ms / 60_000);
  if (minutes < 1) return "less than a minute";
  if (minutes < 120) return countOf(minutes, "minute");
  const hours = Math.floor(minutes / 60);
  return hours < 48 ? countOf(hours, "hour") : countOf(Math.floor(hours / 24), "day");
}
