import type { VolumeOutcome } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";

/**
 * Returns the message that confirms the removal of an application, and lists which volumes were deleted and
 * which were kept.
 */
export function removalText(name: string, volumes: readonly VolumeOutcome[]): string {
  const list = (isDeleted: boolean) =>
    volumes.filter(({ deleted, coveredFolder }) => deleted === isDeleted && !coveredFolder)
      .map(({ name, node, reason }) => `${name} on ${node}${reason && ` (${reason})`}`).join(", ");
  const [deleted, kept] = [list(true), list(false)];
  const covered = volumes.flatMap(({ coveredFolder }) => coveredFolder || []).join(", ");
  return [
    `${name} was removed`,
    deleted && `Deleted volumes: ${deleted}`,
    kept && `Kept volumes: ${kept}. The page Volumes has their names for "hypercore volume remove NAME"`,
    covered && `Kept managed directories: ${covered}`,
  ].filter((part) => part !== "").join(". ");
}
