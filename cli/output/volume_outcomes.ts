import type { VolumeOutcome } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { printable } from "./mod.ts";

/** Formats what a removal has done with volumes: one line for each, with the command that deletes a kept one. */
export function volumesText(volumes: readonly VolumeOutcome[]): string {
  return volumes.map((volume) => {
    const { name, node, deleted, reason } = volume;
    const line = deleted
      ? `deleted volume ${name} on ${node}`
      : `kept volume ${name} on ${node}${reason && ` (${reason})`}; to delete it: ${
        removeCommand(volume, volumes)
      }`;
    return `${printable(line, 1_000)}\n`;
  }).join("");
}

/** Converts the same for `--json`. */
export function volumesJson(volumes: readonly VolumeOutcome[]) {
  return volumes.map((volume) => {
    const { name, node, deleted, reason } = volume;
    const command = deleted ? undefined : removeCommand(volume, volumes);
    return { name, node, deleted, reason: reason || undefined, removeCommand: command };
  });
}

function removeCommand({ name, node }: VolumeOutcome, all: readonly VolumeOutcome[]): string {
  const isAmbiguous = all.some((other) => other.name === name && other.node !== node);
  return `hypercore volume remove ${name}${isAmbiguous ? ` --node ${node}` : ""}`;
}
