/**
 * Reads at indexes that must exist, for the code that tests/checked_indexes_test.ts checks with `noUncheckedIndexedAccess`. Each
 * function throws RangeError if the index is outside the list, so a parser must check the length of its input first.
 *
 * @module
 */

export function elementAt<T>(list: ArrayLike<T>, index: number): T {
  return list[index] ?? outside(list, index);
}

/** Like {@linkcode elementAt}, but V8 can optimize it for one type of list. */
export function byteAt(bytes: Uint8Array, index: number): number {
  return bytes[index] ?? outside(bytes, index);
}

/** Reads a number in network byte order. */
export function uint16At(bytes: Uint8Array, index: number): number {
  return byteAt(bytes, index) << 8 | byteAt(bytes, index + 1);
}

/** Reads a number in network byte order. */
export function uint32At(bytes: Uint8Array, index: number): number {
  return (uint16At(bytes, index) << 16 | uint16At(bytes, index + 2)) >>> 0;
}

export function swap<T>(list: T[], a: number, b: number): void {
  [list[a], list[b]] = [elementAt(list, b), elementAt(list, a)];
}

function outside({ length }: ArrayLike<unknown>, index: number): never {
  throw new RangeError(`a list of ${length} elements has none at ${index}`);
}
