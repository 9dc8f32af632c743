/** The simulated kernel lacks openat2(2), so the command line reads Compose files as it does on other systems without that call. @module */

import { PathError } from "../../../../runtime/trees/foreign_trees.ts";

export * from "../../../../runtime/trees/foreign_trees.ts";

const ENOSYS = 38;

export function openWithoutLinks(path: string): never {
  throw new PathError(path, ENOSYS);
}
