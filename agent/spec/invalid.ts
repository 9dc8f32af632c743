import { cannot, reasonOf, RuntimeError } from "../../runtime/lib/errors.ts";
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

/** Creates the error for an invalid field of a request. Its message contains the field, any value and the reason. */
export function invalid(field: string, given: string | undefined, reason: string): RuntimeError {
  const value = given && excerpt(given, 100);
  return cannot(`accept ${subjectOf(field, value)}`, "invalid", reason, { field, value });
}

/** Returns `<field> "<value>": <reason>` for an error of {@linkcode invalid}, and the message of any other error. */
export function fieldProblem(error: unknown): string {
  if (!(error instanceof RuntimeError) || error.field === undefined) return reasonOf(error);
  return `${subjectOf(error.field, error.value)}: ${error.reason}`;
}

function subjectOf(field: string, value?: string): string {
  return value === undefined ? field : `${field} "${value}"`;
}
