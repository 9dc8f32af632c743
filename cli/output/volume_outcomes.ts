import type { VolumeOutcome } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { commandLine } from "../../runtime/lib/wording/command_line.ts";
import { printable } from "./mod.ts";

/**
 * Formats what a removal did with each volume, one per line. The line of a kept volume includes the command
 * that deletes it.
 */
export function volumesText(volumes: readonly VolumeOutcome[]): string {
  return volumes.map((volume) => `${printable(lineOf(volume, volumes), 1_000)}\n`).join("");
}

/** Converts what a removal did with each volume for `--json`. */
export function volumesJson(volumes: readonly VolumeOutcome[]) {
  return volumes.map((volume) => {
    const { name, node, deleted, reason, coveredFolder } = volume;
    const command = deleted || coveredFolder ? undefined : removeCommand(volume, volumes);
    return {
      name,
      node,
      deleted,
      reason: reason || undefined,
      coveredFolder: coveredFolder || undefined,
      removeCommand: command,
    };
  });
}

function lineOf(volume: VolumeOutcome, all: readonly VolumeOutcome[]): string {
  const { name, node, deleted, reason, coveredFolder } = volume;
  if (deleted) return `deleted volume ${name} on ${node}`;
  if (coveredFolder) return `kept the managed directory ${coveredFolder} with its files`;
  return `kept volume ${name} on ${node}${reason && ` (${reason})`}; to delete it: ${
    removeCommand(volume, all)
  }`;
}

function removeCommand({ name, node }: VolumeOutcome, all: readonly VolumeOutcome[]): string {
  const isAmbiguous = all.some((other) => other.name === name && other.node !== node);
  return commandLine`hypercore volume remove ${name} ${isAmbiguous ? ["--node", node] : []}`;
}
