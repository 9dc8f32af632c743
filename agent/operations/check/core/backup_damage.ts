import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { explained, type Finding } from "./finding.ts";
import { backupCommand, nodeName, type Snapshot, someOf } from "./snapshot.ts";

/**
 * How long lost backups are still reported after a newer intact backup exists, in milliseconds. Without this
 * limit, the loss of a backup that never expires would be reported forever.
 */
export const LOSS_REPORTED_MS = 7 * 86_400_000;

/** Returns findings for the volumes whose backups are damaged on disk or cannot be verified. */
export function damagedBackups(snapshot: Snapshot): Finding[] {
  return snapshot.volumes.flatMap((volume): Finding | [] => {
    const damages = volume.places.flatMap(({ nodeId, damage }) =>
      damage ? { ...damage, node: nodeName(snapshot, nodeId) } : []
    );
    if (damages.length === 0) return [];
    const subject = volume.register.name;
    const line = { status: "warning", topic: "damage", subject } as const;
    const failed = damages.find(({ problem }) => problem !== "");
    if (failed !== undefined) {
      const others = volume.places.filter(({ damage }) => !damage?.problem);
      const last = others.length > 0
        ? `it also has backups on ${someOf(others.map(({ nodeId }) => nodeName(snapshot, nodeId)))}`
        : `if the cause stays, delete all its backups with "${commandLine`hypercore volume remove --backups ${subject}`}", and make a new one`;
      return {
        ...line,
        ...explained(`its backups on ${failed.node} may be damaged, and cannot be repaired`, failed.problem),
        remedy: `correct the cause, and wait an hour for the next repair; ${last}`,
      };
    }
    const nodes = someOf(damages.map(({ node }) => node));
    const text = `${
      Math.max(...damages.map(({ lost }) => lost))
    } of its backups on ${nodes} cannot be restored`;
    if (damages.some(({ isNewestLost }) => isNewestLost)) {
      const user = snapshot.workloads.find(({ volumes }) => volumes.includes(volume));
      return {
        ...line,
        text: `${text} because of damaged files, including the newest`,
        remedy: `run "${backupCommand(user?.request ?? {}, subject)}", and test the disk of ${nodes}`,
      };
    }
    if (damages.every(({ foundAtMs }) => Math.abs(snapshot.nowMs - Number(foundAtMs)) >= LOSS_REPORTED_MS)) {
      return [];
    }
    return {
      ...line,
      text: `${text} because of damaged files; the newest is intact`,
      remedy: `test the disk of ${nodes}; this warning ends when those backups expire, or after a week`,
    };
  });
}
