import { writtenDirectories } from "../../../spec/directories.ts";
import { PLAIN } from "../../../storage/volumes/core/mirroring.ts";
import type { Snapshot, WorkloadInfo } from "./snapshot.ts";

/** Number of nodes with which a mirrored volume gets a new copy after it has lost one. */
const MIN_NODES = 3;

/** Returns the command that mirrors the data of an application's workloads, if some has one copy, and enough nodes can store more. */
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
