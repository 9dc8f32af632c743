import { DEFAULT_CALL_TIMEOUT_MS, NO_TIMEOUT } from "../containerd/client.ts";
import { ignoreNotFound, isNotFound } from "../containerd/errors.ts";
import { retryWhileUnavailable } from "../containerd/retries.ts";
import { LOG_OWNER_LABEL, type LogOwner, parseLogOwner } from "../contract/logs.ts";
import { EXPENDABLE_DISK_LABEL, KEPT_DISK_MS } from "../engine.ts";
import type { DiskAmount } from "../kernel/disk_level.ts";
import { RuntimeError } from "../lib/errors.ts";
import { type EngineContext, snapshotKey } from "./context.ts";
import { ENGINE_PREFIX } from "./record.ts";

/** Maximum number of kept disks (writable layers of removed containers) per node. */
export const MAX_KEPT_DISKS = 256;

/**
 * Label with the time at which the saved writable layer of a stopped container expires, in milliseconds since
 * the epoch.
 */
const EXPIRY_LABEL = `${ENGINE_PREFIX}kept-until-ms`;

/**
 * Name suffix of the committed snapshot that contains a kept writable layer. The name without the suffix belongs to a read-only
 * view of the layer, because committed snapshots cannot be mounted.
 */
const LAYER_SUFFIX = "-layer";

type DiskContext = Pick<EngineContext, "client" | "snapshotter" | "absenceMs" | "log">;

interface KeptDisk {
  name: string;
  expiresMs: number;
  owner: LogOwner;
  isExpendable: boolean;
}

/**
 * Keeps the writable layer of a stopped container as a read-only snapshot until it expires. `name` is the name of the snapshot; if
 * it is taken, a suffix is added. `owner` is the container's label {@linkcode LOG_OWNER_LABEL}. Idempotent; does
 * nothing if the layer is missing.
 */
export async function keepDisk(
  context: DiskContext,
  id: string,
  options: { name: string; nowMs: number; owner?: string; isExpendable?: boolean },
): Promise<void> {
  const { client, snapshotter, absenceMs, log } = context;
  const { name, nowMs } = options;
  const layer = `${name}${LAYER_SUFFIX}`;
  const labels = {
    [EXPIRY_LABEL]: String(nowMs + KEPT_DISK_MS),
    [LOG_OWNER_LABEL]: options.owner ?? "",
    ...(options.isExpendable && { [EXPENDABLE_DISK_LABEL]: "1" }),
    // Protects the snapshot from containerd's garbage collection.
    "containerd.io/gc.root": new Date(nowMs).toISOString(),
  };
  await retryWhileUnavailable(async () => {
    const commit = { snapshotter, name: layer, key: snapshotKey(id), labels };
    try {
      // No timeout, because containerd visits every file to measure the layer.
      await client.snapshots.commit(commit, { timeoutMs: NO_TIMEOUT });
    } catch (error) {
      // Handle the expected errors of the commit, which renames the container's snapshot. If the snapshot is
      // gone, an earlier attempt has already committed it. If it still exists and the new name is taken,
      // retry with another name.
      const isTaken = error instanceof RuntimeError && error.code === "already-exists";
      if (!isTaken && !isNotFound(error)) throw error;
      if (isTaken && await exists(context, commit.key)) {
        return await keepDisk(context, id, { ...options, name: `${name}-again` });
      }
    }
    try {
      await client.snapshots.view({ snapshotter, key: name, parent: layer, labels });
    } catch (error) {
      const isDone = error instanceof RuntimeError && error.code === "already-exists";
      if (!isDone && !isNotFound(error)) throw error;
    }
  }, { absenceMs });
  log.info("keeping the disk image of a removed container", { id, snapshot: name });
  await removeKeptDisks(context, { nowMs });
}

/**
 * Removes kept writable layers that have expired, exceed {@linkcode MAX_KEPT_DISKS} or are unwanted. Returns
 * how many were removed.
 */
export async function removeKeptDisks(
  context: DiskContext,
  { nowMs, isUnwanted }: { nowMs: number; isUnwanted?: (owner: LogOwner) => boolean },
): Promise<number> {
  const disks = await listKeptDisks(context);
  const wanted = disks.filter(({ expiresMs, owner }) => expiresMs > nowMs && !isUnwanted?.(owner));
  // Beyond the limit, the expendable layers go first, and the oldest among them.
  wanted.sort((a, b) => Number(b.isExpendable) - Number(a.isExpendable));
  const due = new Set(disks).difference(new Set(wanted.slice(-MAX_KEPT_DISKS)));
  for (const { name } of due) {
    await removeKeptDisk(context, name);
    context.log.info("deleted the disk image that was kept from a removed container", { snapshot: name });
  }
  return due.size;
}

/** Removes the oldest expendable layers until they have freed `needed`. Returns whether any are left. */
export async function freeKeptDisks(context: DiskContext, needed: DiskAmount): Promise<boolean> {
  const { client, snapshotter, log } = context;
  const disks = (await listKeptDisks(context)).filter(({ isExpendable }) => isExpendable);
  let { bytes, inodes } = needed, count = 0;
  for (const { name } of disks) {
    if (bytes <= 0 && inodes <= 0) break;
    const usage = await ignoreNotFound(
      client.snapshots.usage({ snapshotter, key: `${name}${LAYER_SUFFIX}` }),
    );
    await removeKeptDisk(context, name);
    log.warn("deleted the kept files of a moved container early, because the disk is nearly full", {
      snapshot: name,
    });
    bytes -= Number(usage?.size ?? 0);
    inodes -= Number(usage?.inodes ?? 0);
    count++;
  }
  if (count > 0) {
    // containerd frees the space in its garbage collection, for which the deletion of a lease can wait.
    const id = `free-${crypto.randomUUID()}`;
    await client.leases.create({ id, labels: { "containerd.io/gc.expire": new Date().toISOString() } });
    await ignoreNotFound(client.leases.delete({ id, sync: true }, { timeoutMs: NO_TIMEOUT }));
  }
  return count < disks.length;
}

/** Returns the kept writable layers, the oldest first. */
async function listKeptDisks({ client, snapshotter }: DiskContext): Promise<KeptDisk[]> {
  const disks: KeptDisk[] = [];
  const filters = [`labels."${EXPIRY_LABEL}"`];
  for await (
    const { info } of client.snapshots.list({ snapshotter, filters }, { timeoutMs: DEFAULT_CALL_TIMEOUT_MS })
  ) {
    for (const { name, labels } of info.filter(({ name }) => name.endsWith(LAYER_SUFFIX))) {
      disks.push({
        name: name.slice(0, -LAYER_SUFFIX.length),
        expiresMs: Number(labels[EXPIRY_LABEL]),
        owner: parseLogOwner(labels[LOG_OWNER_LABEL]),
        isExpendable: EXPENDABLE_DISK_LABEL in labels,
      });
    }
  }
  return disks.sort((a, b) => a.expiresMs - b.expiresMs);
}

async function removeKeptDisk({ client, snapshotter }: DiskContext, name: string): Promise<void> {
  for (const key of [name, `${name}${LAYER_SUFFIX}`]) {
    await ignoreNotFound(client.snapshots.remove({ snapshotter, key }));
  }
}

async function exists({ client, snapshotter }: DiskContext, key: string): Promise<boolean> {
  return await ignoreNotFound(client.snapshots.stat({ snapshotter, key })) !== undefined;
}
