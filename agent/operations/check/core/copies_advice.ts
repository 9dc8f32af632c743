import { writtenDirectories } from "../../../spec/directories.ts";
import { PLAIN } from "../../../storage/volumes/core/mirroring.ts";
import type { Snapshot, WorkloadInfo } from "./snapshot.ts";

/** Minimum number of nodes at which a mirrored volume can replace a lost copy. */
const MIN_NODES = 3;

/**
 * Returns advice with the command that mirrors an application's data. Returns undefined unless some of the
 * data has only one copy and enough nodes can store more.
 */
export function copiesAdvice({ nodes }: Snapshot, workloads: readonly WorkloadInfo[]): string | undefined {
  const hasOneCopy = workloads.some(({ lacksCopies, request, volumes }) =>
    lacksCopies &&
    (writtenDirectories(request).length > 0 ||
      volumes.some(({ register }) => (register.mirroring ?? PLAIN).wanted === 1))
  );
  if (!hasOneCopy) return undefined;
  const able = [...nodes.values()].filter(({ life, tags, probe }) =>
    life === "live" && tags.copies !== "no" && !probe?.refusesCopies
  );
  return able.length < MIN_NODES
    ? undefined
    : `to mirror its data, run "hypercore up --copies 2" in the project's directory`;
}
