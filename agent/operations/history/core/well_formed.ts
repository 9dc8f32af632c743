import { type DescMessage, ScalarType } from "@bufbuild/protobuf";

/** Latest time that a `Date` can have, milliseconds since the epoch. No other number of the history is larger. */
const MAX_NUMBER = 8.64e15;

/**
 * Reports whether the fields of an event, incident or period, from a file or from another node, have their types, and its numbers can be
 * times. Absent fields have their defaults.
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
