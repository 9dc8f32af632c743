import type { ContainerMount } from "../../../runtime/engine.ts";
import { isWithin } from "../../../runtime/lib/paths.ts";
import { realPaths } from "../../../runtime/volumes/node_paths.ts";
import { volumeNames } from "../../spec/mounts.ts";
import { boundPaths } from "./directory_sharers.ts";

/**
 * Returns the names of the volumes to which a workload can write through these mounts. A bind mount reaches
 * the volume of each of the node's managed `directories` that it overlaps.
 */
export async function writtenVolumes(
  mounts: readonly ContainerMount[],
  directories: readonly { path: string; volume: string }[],
): Promise<string[]> {
  const writable = mounts.filter(({ isReadOnly }) => !isReadOnly);
  const paths = directories.length === 0 ? [] : await realPaths(boundPaths(writable));
  const reached = directories.filter(({ path }) =>
    paths.some((each) => isWithin(each, path) || isWithin(path, each))
  );
  return [...new Set([...volumeNames(writable), ...reached.map(({ volume }) => volume)])];
}
