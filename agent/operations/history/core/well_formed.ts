import { type DescMessage, ScalarType } from "@bufbuild/protobuf";

/**
 * Latest time that a `Date` can represent, in milliseconds since the Unix epoch. No valid number in the
 * history is larger.
 */
const MAX_NUMBER = 8.64e15;

/**
 * Validates an event, an incident or a record of an observed period that came from a file or from another
 * node. Returns whether all fields have the right types, and all numbers are in the range of valid times.
 * Absent fields are allowed.
 */
export function isWellFormed({ fields }: DescMessage, entry: object): boolean {
  return fields.every(({ localName, fieldKind, scalar }) => {
    const value: unknown = Reflect.get(entry, localName);
    if (value === undefined) return true;
    if (fieldKind === "map") {
      return typeof value === "object" && value !== null && Object.values(value).every(isNumber);
    }
    if (scalar === ScalarType.STRING) return typeof value === "string";
    if (scalar === ScalarType.BOOL) return typeof value === "boolean";
    return isNumber(value) && (scalar === ScalarType.DOUBLE || Number.isInteger(value));
  });
}

function isNumber(value: unknown): boolean {
  return typeof value === "number" && value >= 0 && value <= MAX_NUMBER;
}
