/** Decides how much a scope may store. Performs no I/O. */

import type { ScopeDiskReport, ScopeDiskUse } from "../../../proto/gen/hypercore/v1/scope_disk_pb.ts";
import type { ScopeRules } from "../../../proto/gen/hypercore/v1/token_pb.ts";
import {
  type DiskAmount,
  type DiskLevels,
  formatSize,
  RESOURCES,
  sumOf,
} from "../../../runtime/kernel/disk_level.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { usageOn } from "../../workloads/disk_watch.ts";
import type { Holding } from "./holdings.ts";

/** A scope's share of a disk binds only while less than this fraction of the disk is free. */
const TIGHT = 1 / 4;

/** How much a scope uses of one resource, and how much it may use. */
export interface Bound {
  /** `limit` is for the whole cluster, `share` for this node, and `mirror` for a node that mirrors its volumes. */
  kind: "limit" | "share" | "mirror";
  scope: string;
  resource: keyof DiskAmount;
  used: number;
  max: number;
}

export interface Survey {
  nodeId: string;
  levels: DiskLevels;
  /** The reports of the other nodes, by node id. */
  reports: ReadonlyMap<string, ScopeDiskReport>;
}

/** Returns the bounds of a scope that has these holdings on this node. */
export function boundsOf(
  { scope, limits, hasDiskShare }: ScopeRules,
  { holdings, nodeId, levels, reports }: Survey & { holdings: readonly Holding[] },
): Bound[] {
  const own = useOf(holdings);
  const uses = [
    own,
    ...reports.values().flatMap(({ uses }) => Object.hasOwn(uses, scope) ? [uses[scope]] : []),
  ];
  const used = uses.reduce((sum, { bytes }) => sum + bytes, 0);
  const max = Number(limits?.diskBytes ?? 0);
  if (max > 0) return [{ kind: "limit", scope, resource: "bytes", used, max }];
  if (!hasDiskShare) return [];
  const mirroredOn = (id: string) =>
    uses.reduce((sum, { mirroredBytes }) => sum + (mirroredBytes[id] ?? 0), 0);
  const mirrors = { layer: sumOf(), other: sumOf(), volumes: { bytes: mirroredOn(nodeId), inodes: 0 } };
  const usages = [mirrors, ...holdings.flatMap(({ usage }) => usage ?? [])];
  const here = (["data", "layers", "volumes"] as const).flatMap((disk) => {
    const level = levels[disk];
    const amount = sumOf(...usages.map((usage) => usageOn(disk, { usage, levels })));
    return RESOURCES.flatMap((resource): Bound[] => {
      if (!level?.total[resource]) return [];
      const share = shareOf({
        used: amount[resource],
        free: level.free[resource],
        total: level.total[resource],
      });
      return [{ kind: "share", scope, resource, ...share }];
    });
  });
  const elsewhere = [...reports].filter(([id]) => id in own.mirroredBytes).map(([id, report]): Bound => {
    const used = mirroredOn(id) + (report.uses[scope]?.bytes ?? 0);
    const share = shareOf({ used, free: report.freeBytes, total: report.totalBytes });
    return { kind: "mirror", scope, resource: "bytes", ...share };
  });
  return [...here, ...elsewhere];
}

/** Returns half of the space that others have left, or more if the disk would not be tight then. */
function shareOf({ used, free, total }: { used: number; free: number; total: number }) {
  return { used, max: Math.floor(Math.max((used + free) / 2, used + free - TIGHT * total)) };
}

export function useOf(holdings: readonly Holding[]): Omit<ScopeDiskUse, "$typeName"> {
  const use = { bytes: 0, mirroredBytes: {} as Record<string, number> };
  for (const holding of holdings) {
    const { bytes } = amountOf(holding);
    use.bytes += bytes;
    for (const id of holding.mirrorIds) use.mirroredBytes[id] = (use.mirroredBytes[id] ?? 0) + bytes;
  }
  return use;
}

export function amountOf({ usage }: Holding): DiskAmount {
  return usage === undefined ? sumOf() : sumOf(usage.layer, usage.volumes, usage.other);
}

/** Says what a scope uses and may use, and how it gets more. */
export function boundText({ kind, scope, resource, used, max }: Bound): string {
  const amount = resource === "bytes" ? formatSize(used) : `${used} files`;
  const disk = kind === "mirror" ? "a mirror's disk" : "the node's disk";
  const bound = kind === "limit"
    ? `its disk limit is ${formatSize(max)}`
    : `may use only half of what others have left of ${disk}`;
  return `the scope "${scope}" stores ${amount}, and ${bound}; ${remedyOf(scope)}`;
}

export function remedyOf(scope: string): string {
  const command = commandLine`hypercore token update --scope ${scope} --disk SIZE`;
  return `delete files, workloads or volumes of the scope, or give it more with "${command}"`;
}
