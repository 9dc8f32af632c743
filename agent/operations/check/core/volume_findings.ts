import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { divergedFrom, divergedName } from "../../../../runtime/volumes/names.ts";
import type { Register } from "../../../storage/volumes/core/register.ts";
import { ageText } from "../../../../runtime/lib/wording/amounts.ts";
import {
  copiesOf,
  copyAlarm,
  divergence,
  isInFirstSync,
  minCopiesOf,
  mirrorFaults,
  mirrorProblem,
  mirrorState,
  SPEED_UP,
} from "../../../storage/volumes/core/mirroring.ts";
import { explained, type Finding } from "./finding.ts";
import { backupTimes, isReplacedData, liveMirrors, nodeName, reachIn, type Snapshot } from "./snapshot.ts";
import { spareDecision } from "./spare_findings.ts";

/** Returns the findings about the copies of volumes, restored data, and volumes without a backup that no failover concerns. */
export function volumeFindings(snapshot: Snapshot): Finding[] {
  const used = new Set(snapshot.workloads.flatMap(({ volumes }) => volumes));
  const reach = reachIn(snapshot);
  return snapshot.volumes.flatMap((volume): Finding[] => {
    const { name: subject, holder, restoredAtMs } = volume.register;
    const alarm = divergence(subject);
    if (alarm !== undefined) {
      return [{ status: "critical", topic: "copies", subject, aspect: "diverged", ...alarm }];
    }
    const found: Finding[] = [];
    if (restoredAtMs > 0) {
      const remedy =
        `find out which data is missing in the application, and enter it again if you can. Then run "${commandLine`hypercore volume acknowledge ${subject}`}" to clear this warning`;
      found.push({
        status: "warning",
        topic: "restore",
        subject,
        ...explained(
          "it was restored to older data",
          `a copy from ${ageText(snapshot.nowMs - restoredAtMs)} ago`,
        ),
        remedy,
        summary: { text: "it was restored to older data", remedy },
      });
    }
    const isLive = snapshot.nodes.get(holder)?.life === "live";
    const text = mirrorProblem(volume.register, reach);
    const tooFew = copyAlarm(volume.register, reach);
    const blamed = copiesOf(volume.register)
      .filter((copy) => mirrorState(copy, { register: volume.register, reach }) !== "in sync").map((
        { nodeId },
      ) => nodeId);
    const decision = text === undefined ? undefined : spaceDecision(snapshot, volume.register);
    if (text !== undefined && isInFirstSync(volume.register, reach)) {
      found.push({
        status: "warning",
        topic: "copies",
        isForecast: true,
        subject,
        text: `it is being copied to its first mirror, and cannot fail over until that is complete`,
        remedy: `wait; "hypercore volume list" shows the progress`,
      });
    } else if (tooFew !== undefined) {
      found.push({
        status: "critical",
        topic: "copies",
        subject,
        ...tooFew,
        remedy: decision ?? tooFew.remedy,
        blamed,
      });
    } else if (text !== undefined) {
      found.push({
        status: "warning",
        topic: "copies",
        subject,
        text,
        remedy: decision ?? slowRemedy(volume.register) ?? spareDecision(snapshot, volume.register) ??
          `wait for the repair. If the warning stays, look for the reason in "hypercore volume list"`,
        blamed,
      });
    }
    for (const fault of mirrorFaults(volume.register)) {
      found.push({ status: "warning", topic: "copies", subject, ...fault });
    }
    const isSaved = liveMirrors(snapshot, volume.register).length > 0 || volume.offsiteAtMs !== undefined ||
      backupTimes(volume, new Set([holder])).length > 0;
    const isAtRisk = isLive && !used.has(volume) && !isSaved;
    if (isAtRisk && isReplacedData(volume)) {
      found.push({
        status: "ok",
        topic: "volume",
        subject,
        text: "it was set aside, and no workload uses it",
        remedy:
          `once you no longer need its data, delete it with "${commandLine`hypercore volume remove ${subject}`}"`,
      });
    } else if (isAtRisk) {
      const isGlobal = snapshot.globalVolumes?.includes(volume);
      const backup = `run "${commandLine`hypercore volume backup ${subject}`}"`;
      found.push({
        status: "warning",
        topic: "volume",
        isForecast: true,
        subject,
        text: `it has no backup, and would be lost if ${nodeName(snapshot, holder)} died${
          isGlobal ? "" : "; no workload uses it"
        }`,
        remedy: isGlobal
          ? backup
          : `${backup}, or delete the volume and its data with "${commandLine`hypercore volume remove ${subject}`}"`,
      });
    }
    return found;
  });
}

function slowRemedy(register: Register): string | undefined {
  if (!copiesOf(register).some(({ isSlow, isInSync }) => isSlow && !isInSync)) return undefined;
  return `${SPEED_UP}. Writes continue without it, and its resync is retried at growing intervals`;
}

/**
 * Returns the operator's options if a volume cannot get another mirror because of a diverged copy. That is an
 * old copy of the volume, which was kept as a separate volume and fills the only suitable node. Returns
 * undefined in all other cases.
 */
function spaceDecision({ volumes, nodes }: Snapshot, register: Register): string | undefined {
  const copies = copiesOf(register);
  // No advice is needed if the volume has all its copies. A volume without any is a plain directory that has
  // not been converted to a mirrored volume yet.
  if (copies.length === 0 || copies.length >= register.mirroring!.wanted) return undefined;
  // A diverged copy (conflicting data that was set aside) has a name derived from the volume's name, which is
  // truncated if it is long. Compute the same truncated name, in order to find this volume's diverged copies.
  const origin = divergedFrom(divergedName(register.name, 0));
  const kept = volumes.map((each) => each.register).find(({ name, holder }) =>
    divergedFrom(name) === origin && nodes.get(holder)?.life === "live" &&
    !copies.some(({ nodeId }) => nodeId === holder)
  );
  if (kept === undefined) return undefined;
  // Choose the last of the remedies that the returned advice lists. Normally the user should check the
  // volume's data and delete the diverged copy. But a volume with fewer than its minimum number of copies is
  // not mounted and cannot be checked, so suggest lowering the minimum in that case.
  const last = copies.length < minCopiesOf(register)
    ? `continue with fewer copies by running "${commandLine`hypercore volume set ${register.name} --min-copies ${copies.length}`}"`
    : `check the data and delete the diverged copy with "${commandLine`hypercore volume remove ${kept.name}`}"`;
  return `a new copy needs free space, so choose: free up space on ${kept.holderName}, add a node, or ${last}`;
}
