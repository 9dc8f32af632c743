import { posix } from "node:path";

/** Returns whether a normalized path is equal to a directory or inside it. */
export function isWithin(path: string, directory: string): boolean {
  return `${path}/`.startsWith(posix.join(directory, "/"));
}

/** Returns whether one of two paths is the other, or contains it. */
export function overlap(first: string, second: string): boolean {
  return isWithin(first, second) || isWithin(second, first);
}
