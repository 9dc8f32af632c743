import { printable } from "../output/mod.ts";
import { MAX_AGO_MS, parseDuration } from "./duration.ts";

/**
 * Parses a time such as `2026-01-31T12:00:00Z`, an age such as `2h`, or `yesterday`, which is the age `24h`. Returns milliseconds since
 * the epoch.
 */
export function parseTime(text: string): number {
  const age = text === "yesterday" ? "24h" : text;
  if (/^([0-9.]+(ms|s|m|h|d))+$/.test(age)) {
    return Date.now() - parseDuration(age, { minMs: 0, maxMs: MAX_AGO_MS });
  }
  const day = /^[0-9]{4}-[0-9]{2}-[0-9]{2}/.exec(text)?.[0];
  // Validate the day separately, because `Date` treats February 30 as a day in March.
  const ms = day !== undefined && new Date(day).toJSON()?.startsWith(day) ? Date.parse(text) : NaN;
  if (ms > 0) return ms;
  throw new Error(
    `"${printable(text)}" is not a time such as 2026-01-31T12:00:00Z, 2h (two hours ago) or yesterday`,
  );
}

/** Parses the time of a backup: like {@linkcode parseTime}, or `latest`, which gives zero. */
export function parseBackupTime(text: string): number {
  return text === "latest" ? 0 : parseTime(text);
}
