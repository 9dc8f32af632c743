import { RuntimeError } from "../../runtime/lib/errors.ts";
import { excerpt } from "../../runtime/lib/text.ts";

/** Bounds of a number in a request. */
interface Range {
  field: string;
  min: number;
  max: number;
  unit?: string;
  what?: string;
}

/** Returns `value` if it is an integer within the range. Otherwise throws the error of {@linkcode invalid}. */
export function inRange(value: number, range: Range): number {
  if (Number.isInteger(value) && value >= range.min && value <= range.max) return value;
  const unit = range.unit === undefined ? "" : ` ${range.unit}`;
  throw invalid(
    range.field,
    String(value),
    `${range.what ?? "it"} must be ${range.min} to ${range.max}${unit}`,
  );
}

/**
 * Validates an optional integer field of a request. Returns undefined for 0, which means unset. Otherwise
 * checks the value with {@linkcode inRange}.
 */
export function ifSet(value: number | bigint, range: Range): number | undefined {
  return Number(value) === 0 ? undefined : inRange(Number(value), range);
}

/** Creates the error for an invalid field of a request. Its message contains the field, the value and the reason. */
export function invalid(field: string, value: string, reason: string): RuntimeError {
  return new RuntimeError("invalid", `Cannot accept ${field} "${printable(value)}": ${reason}`);
}

/** Truncates external text and replaces its control characters, for a single-line message. */
function printable(text: string): string {
  return excerpt(text, 100);
}
