import { printable } from "../output/mod.ts";

const UNITS_MS: Readonly<Record<string, number>> = {
  ms: 1,
  s: 1_000,
  m: 60_000,
  h: 3_600_000,
  d: 86_400_000,
};

/**
 * Parses a duration with units, such as `500ms`, `30s`, `1m30s` or `7d`. Returns milliseconds. Throws an Error if the text is
 * invalid or the duration is outside the bounds.
 */
export function parseDuration(text: string, bounds: { minMs: number; maxMs: number }): number {
  if (!/^([0-9]{1,9}(\.[0-9]{1,3})?(ms|s|m|h|d)){1,5}$/.test(text)) {
    throw new Error(`"${printable(text)}" is not a time such as 500ms, 30s, 5m or 1h`);
  }
  const parts = text.matchAll(/([0-9.]+)([a-z]+)/g);
  const ms = Math.round(
    [...parts].reduce((sum, [, digits, unit]) => sum + Number(digits) * UNITS_MS[unit], 0),
  );
  if (ms < bounds.minMs || ms > bounds.maxMs) {
    const unit = bounds.maxMs < UNITS_MS.h ? "m" : "h";
    throw new Error(
      `"${printable(text)}" is not between ${bounds.minMs}ms and ${bounds.maxMs / UNITS_MS[unit]}${unit}`,
    );
  }
  return ms;
}

/** Maximum age that {@linkcode parsePointInTime} accepts, in milliseconds: ten years. */
export const MAX_AGO_MS = 10 * 366 * UNITS_MS.d;

/**
 * Parses a time such as `2026-12-01T10:00:00Z`, or an age such as `10m` (ten minutes ago), to milliseconds since the epoch. Times
 * without a zone are local. A date alone means midnight, local time. Throws an Error for any other text.
 */
export function parsePointInTime(text: string): number {
  if (/^[0-9]+[a-z]+$/.test(text)) return Date.now() - parseDuration(text, { minMs: 0, maxMs: MAX_AGO_MS });
  const isDate = /^\d{4}-\d\d-\d\d$/.test(text);
  const ms = isDate || /^\d{4}-\d\d-\d\dT/.test(text) ? Date.parse(isDate ? `${text}T00:00` : text) : NaN;
  if (!Number.isNaN(ms)) return ms;
  throw new Error(
    `"${printable(text)}" is neither a time such as 2026-12-01T10:00:00Z nor a duration such as 10m`,
  );
}
