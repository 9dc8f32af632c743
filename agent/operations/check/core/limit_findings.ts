import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { givenSize } from "../../../storage/mirrors/core/mirror_settings.ts";
import { formatSize, reserveOf } from "../../../../runtime/kernel/disk_level.ts";
import { MAX_JOURNAL_BYTES } from "../../../../runtime/mirror/contract.ts";
import { isNearlyUsedUp } from "../../../spec/limits.ts";
import { copiesOf } from "../../../storage/volumes/core/mirroring.ts";
import { chosenCopiesOf, explicitMinimumOf } from "../../../storage/volumes/core/spare.ts";
import type { Register } from "../../../storage/volumes/core/register.ts";
import { explained, type Finding } from "./finding.ts";
import { type NodeInfo, type Snapshot, someOf, type WorkloadInfo } from "./snapshot.ts";

/**
 * A disk is reported as low if less than this fraction is free. Twice the disk's reserve is used instead if
 * that is larger.
 */
const LOW_DISK = 0.1;
/** A volume's deleted files are reported only if they occupy at least this fraction of the disk. */
const NOTABLE = 0.01;

/**
 * Returns warnings about limits that are nearly reached on these nodes. A cluster-wide limit is reported
 * once, with the highest usage that any node reports.
 */
export function limitFindings(nodes: readonly Pick<NodeInfo, "name" | "probe">[]): Finding[] {
  const uses = nodes.flatMap(({ name, probe }) =>
    (probe?.limits ?? []).filter(isNearlyUsedUp).map((use) => ({
      ...use,
      subject: use.isOfCluster ? "cluster" : name,
    }))
  );
  const byLimit = Map.groupBy(uses, ({ subject, name }) => `${subject}/${name}`);
  return Array.from(byLimit.values(), (reports) => {
    const { subject, name, used, max, remedy } = reports.reduce((a, b) => b.used > a.used ? b : a);
    const share = max > 0 ? ` (${Math.floor(100 * used / max)} %)` : "";
    const text = `${used} of its ${max} ${name} are in use${share}`;
    return { status: "warning", topic: "limit", subject, aspect: name, text, remedy };
  });
}

/**
 * Returns the health check's results about disks that are nearly full, and about the volumes whose deleted
 * files contribute to that.
 */
export function diskFindings(snapshot: Snapshot): Finding[] {
  const live = [...snapshot.nodes.values()].filter(({ life }) => life === "live");
  const low = live.filter((node) => lowBytes(node).length > 0);
  return [
    ...low.flatMap(lowBytes),
    ...live.flatMap(lowInodes),
    ...snapshot.volumes.flatMap(({ register }) => deletedFiles(register, { low, snapshot })),
  ];
}

function lowBytes({ name: subject, probe }: NodeInfo): Finding[] {
  if (!probe?.diskTotalBytes) return [];
  const free = Number(probe.diskFreeBytes) / Number(probe.diskTotalBytes);
  if (free >= Math.max(LOW_DISK, 2 * probe.diskReserve)) return [];
  const isFull = free < probe.diskReserve;
  const level = `${Math.floor(free * 100)} % of its disk is free (${probe.diskFreeBytes >> 20n} MiB)`;
  return [{
    status: isFull ? "critical" : "warning",
    topic: "disk",
    subject,
    ...explained(isFull ? "it has run out of disk space" : "it is low on disk space", level),
    remedy: diskRemedy(subject),
  }];
}

function lowInodes({ name: subject, probe }: NodeInfo): Finding[] {
  if (probe === undefined) return [];
  const { freeInodes: free, totalInodes: total, diskReserve: share } = probe;
  const reserve = reserveOf("inodes", { total, share });
  // Warn only if few inodes are free: less than the fraction `LOW_DISK`, or close to the reserve that
  // workloads must leave free. The agent deletes unused images before this threshold is reached.
  if (free >= Math.max(LOW_DISK * total, reserve + share * total / 2)) return [];
  const level = `${Math.floor(100 * free / total)} % of its disk's inodes are free (${free} files)`;
  return [{
    status: free < reserve ? "critical" : "warning",
    topic: "inodes",
    subject,
    ...explained("it is low on inodes", level),
    remedy: diskRemedy(subject),
  }];
}

function diskRemedy(node: string): string {
  return `free up space on ${node}, or enlarge its disk. "hypercore volume list" and "hypercore image list" show what you could remove`;
}

/**
 * Returns a finding if a volume's deleted files occupy much space on a nearly full disk. The primary's
 * measurement applies to all copies, because the mirrors get the same writes.
 */
function deletedFiles(
  register: Register,
  { low, snapshot }: { low: NodeInfo[]; snapshot: Snapshot },
): Finding[] {
  const probe = snapshot.nodes.get(register.holder)?.probe;
  const space = probe?.deletedSpace[register.copyId];
  if (probe === undefined || space === undefined) return [];
  const burdened = low.filter(({ id, probe }) =>
    copiesOf(register).some(({ nodeId }) => nodeId === id) &&
    space.deletedBytes > MAX_JOURNAL_BYTES + NOTABLE * Number(probe!.diskTotalBytes)
  );
  if (burdened.length === 0) return [];
  const { group, users } = groupOf(register, snapshot);
  const dataBytes = group.values().reduce(
    (sum, { copyId }) => sum + (probe.deletedSpace[copyId]?.dataBytes ?? 0),
    0,
  );
  const missingBytes = dataBytes + probe.diskReserve * Number(probe.diskTotalBytes) -
    Number(probe.diskFreeBytes);
  const asksForSnapshots = users.values().some(({ request }) =>
    request.mounts.some(({ snapshots }) => snapshots)
  );
  const steps = [
    ...missingBytes > 0
      ? [`free ${formatSize(missingBytes)} on ${register.holderName} for a copy of its files`]
      : [],
    ...asksForSnapshots ? ['deploy without the volume setting "snapshots" for now'] : [],
    `run ${
      renewal(register, [...group.values()]).map((args) => `"${commandLine`hypercore volume set ${args}`}"`)
        .join(" and ")
    }`,
  ];
  return [{
    status: "warning",
    topic: "deleted-files",
    subject: register.name,
    text: `its deleted files still take about ${formatSize(space.deletedBytes)} on ${
      someOf(burdened.map(({ name }) => name))
    }`,
    remedy: `${
      steps.join(", then ")
    }. The services that use the volume restart twice, and the volume has no mirror in between`,
  }];
}

/**
 * Returns the volumes whose storage format must be converted together with a given volume, by id. These are
 * the volumes that are linked to it through workloads that mount several volumes. Also returns those
 * workloads.
 */
function groupOf(register: Register, { workloads }: Snapshot) {
  const group = new Map([[register.id, register]]);
  const users = new Set<WorkloadInfo>();
  for (const id of group.keys()) {
    for (const user of workloads) {
      if (!user.volumes.some((each) => each.register.id === id)) continue;
      users.add(user);
      for (const each of user.volumes) group.set(each.register.id, each.register);
    }
  }
  return { group, users };
}

/**
 * Returns the arguments of the commands that rebuild the disk images of volumes that are used together. The
 * commands first convert the volumes to plain directories, and then to new disk images with the same
 * settings.
 */
function renewal(register: Register, group: readonly Register[]): string[][] {
  const { snapshots } = register.mirroring!;
  const minCopies = explicitMinimumOf(register.mirroring);
  const plain = [register.name, "--copies", "1"];
  const image = [register.name, "--copies", String(chosenCopiesOf(register.mirroring))];
  if (snapshots) {
    plain.push("--no-snapshots");
    image.push("--snapshots");
  }
  if (minCopies > 1) plain.push("--min-copies", "1");
  if (minCopies > 0) image.push("--min-copies", String(minCopies));
  const commands = [plain, image];
  for (const { name, mirroring } of group) {
    if (mirroring === undefined || givenSize(mirroring) === 0) continue;
    const size = ["--size", `${Math.ceil(givenSize(mirroring) / 2 ** 20)}m`];
    if (name === register.name) image.push(...size);
    else commands.push([name, ...size]);
  }
  return commands;
}
