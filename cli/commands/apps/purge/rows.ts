import type { Inventory, InventoryVolume } from "../../../../proto/gen/hypercore/v1/inventory_pb.ts";
import type { Volume } from "../../../../proto/gen/hypercore/v1/volume_pb.ts";
import { formatBytes } from "../../../../runtime/lib/wording/progress_text.ts";
import type { PurgePlan } from "./plan.ts";

/**
 * A row of the table that `remove --purge` shows before asking for confirmation. Unknown values are empty.
 */
type Row = [what: string, nodes: string, size: string];

/**
 * Returns a row for each item that a purge plan deletes. `sized` holds the volumes whose sizes and backups
 * are known.
 */
export function deletedRows(
  { inventory, plan }: { inventory: Inventory; plan: PurgePlan },
  sized: readonly Volume[],
): Row[] {
  const { oldDirectories = [], mounts = [], docker } = plan.local ?? {};
  const here = inventory.calledNode!.name;
  const blocked = mounts.filter(({ volume }) =>
    !plan.volumes.some(({ name, node }) => node && name === volume)
  );
  return [
    ...inventory.isDeployed ? [["deployment, with all services and revisions", "", ""] satisfies Row] : [],
    ...plan.volumes.flatMap((volume) =>
      volumeRows(volume, { inventory, sized: sized.find(({ id }) => id === volume.id) })
    ),
    ...blocked.map(({ path }): Row => [`mount at ${path}`, here, ""]),
    ...oldDirectories.map((
      { path, sizeBytes },
    ): Row => [`old directory ${path}`, here, formatBytes(sizeBytes)]),
    ...plan.secrets.map((name): Row => [`secret ${name}`, "", ""]),
    ...inventory.schedules.map(({ id, name }): Row => [`schedule ${name || id}`, "", ""]),
    ...(docker?.containers ?? []).map(({ name }): Row => [`Docker container ${name}`, here, ""]),
    ...(docker?.volumes ?? []).map((
      { name, sizeBytes },
    ): Row => [`Docker volume ${name}`, here, formatBytes(sizeBytes)]),
    ...docker?.isBlocked
      ? [["block that keeps Docker from starting the project", here, ""] satisfies Row]
      : [],
  ];
}

function volumeRows(
  volume: InventoryVolume,
  { inventory, sized }: { inventory: Inventory; sized?: Volume },
): Row[] {
  const { name, node, state, mirrorNodes, backupNodes } = volume;
  const directory = inventory.managedDirectories.find((each) => each.volume === name && !each.isOnFormerHome);
  const rows: Row[] = [];
  if (node !== undefined) {
    const kind = state === "set-aside" ? "set-aside volume" : "volume";
    rows.push([
      directory ? `managed directory ${directory.path}, with all its files` : `${kind} ${name}`,
      [node, ...mirrorNodes].map(({ name }) => name).join(", "),
      sized?.sizeBytes === undefined ? "" : formatBytes(Number(sized.sizeBytes)),
    ]);
  }
  if (backupNodes.length > 0 && backupNodes.every(({ isReachable }) => isReachable)) {
    const count = sized?.backups.length;
    rows.push([
      `backup history of ${directory?.path ?? name}`,
      backupNodes.map(({ name }) => name).join(", "),
      count === undefined ? "" : `${count} ${count === 1 ? "backup" : "backups"}`,
    ]);
  }
  return rows;
}
