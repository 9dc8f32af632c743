import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { hasImage } from "../../../storage/volumes/core/mirroring.ts";
import type { Finding } from "./finding.ts";
import type { Snapshot } from "./snapshot.ts";

/** A volume younger than this may lack its directory because it is still being created, in milliseconds. */
const NEW_VOLUME_MS = 60_000;

/**
 * Returns a finding for each volume whose directory is missing on its node. Requires the nodes' probe
 * results.
 */
export function missingFindings({ nodes, volumes, nowMs }: Snapshot): Finding[] {
  return volumes.flatMap(({ register }): Finding | [] => {
    const { id, name, holder, copyId, joint, createdAtMs } = register;
    const node = nodes.get(holder);
    if (!node?.probe?.missingVolumeIds.includes(id)) return [];
    const isChanging = copyId === "" || joint !== undefined || nowMs - createdAtMs < NEW_VOLUME_MS;
    if (isChanging || hasImage(register)) return [];
    return {
      status: "critical",
      topic: "missing",
      subject: name,
      text: `its data is missing on ${node.name}`,
      remedy: `if a disk of ${node.name} is not mounted, mount it. ` +
        `Otherwise run "${commandLine`hypercore volume remove --lost ${name}`}", which discards the missing data, and restore a backup`,
    };
  });
}
