import type { Mount } from "../../proto/gen/containerd/types/types_pb.ts";
import { DEFAULT_CALL_TIMEOUT_MS, inLease } from "../containerd/client.ts";
import { ignoreNotFound } from "../containerd/errors.ts";
import { prepareWithRetry, retryWhileUnavailable } from "../containerd/retries.ts";
import { layerDirectory, syncLayerName } from "../image/unpack.ts";
import { cannot, RuntimeError } from "../lib/errors.ts";
import { isDirectory } from "../lib/files.ts";
import { type EngineContext, snapshotKey } from "./context.ts";
import { SNAPSHOT_OWNER_LABEL } from "./record.ts";

/**
 * Time until a containerd lease expires, in milliseconds. The expiry ensures that a killed agent leaks no
 * leases.
 */
export const LEASE_EXPIRY_MS = 10 * 60_000;

const LEASE_PREFIX = "hypercore-";

/**
 * Returns a new id for {@linkcode createLease}. Because the caller knows the id in advance, it can delete the lease even if the
 * response is lost.
 */
export function newLeaseId(containerId: string): string {
  return `${LEASE_PREFIX}${containerId}-${crypto.randomUUID().slice(0, 8)}`;
}

/**
 * Creates a containerd lease. It protects a container's new snapshot, and the image snapshots on which it is based, from garbage
 * collection until a container record refers to them.
 *
 * `signal` does not cancel a request in flight. Otherwise the caller could call {@linkcode deleteLease} before containerd creates
 * the lease, which would then remain.
 */
export async function createLease(
  { client }: Pick<EngineContext, "client">,
  { leaseId, signal }: { leaseId: string; signal: AbortSignal },
): Promise<void> {
  const expire = new Date(Date.now() + LEASE_EXPIRY_MS).toISOString();
  signal.throwIfAborted();
  await client.leases.create({ id: leaseId, labels: { "containerd.io/gc.expire": expire } });
}

/** Deletes a containerd lease. Idempotent. */
export async function deleteLease(
  { client, absenceMs }: Pick<EngineContext, "client" | "absenceMs">,
  leaseId: string,
): Promise<void> {
  await retryWhileUnavailable(() => ignoreNotFound(client.leases.delete({ id: leaseId })), { absenceMs });
}

/** Returns all existing leases that were created by {@linkcode createLease}, with the ids of their containers. */
export async function leaseOwners(
  context: Pick<EngineContext, "client">,
): Promise<{ id: string; leaseId: string }[]> {
  const { leases } = await context.client.leases.list({}, { timeoutMs: DEFAULT_CALL_TIMEOUT_MS });
  return leases.flatMap(({ id: leaseId }) => {
    const id = leaseId.startsWith(LEASE_PREFIX)
      ? /^(.+)-[0-9a-f]{8}$/.exec(leaseId.slice(LEASE_PREFIX.length))?.[1]
      : undefined;
    return id === undefined ? [] : [{ id, leaseId }];
  });
}

/**
 * Creates a writable snapshot for a container. Replaces a leftover snapshot with the same key. Without `leaseId`, a container
 * record must already refer to the snapshot, to protect it from containerd's garbage collection.
 *
 * `signal` does not cancel a request in flight. Otherwise the caller could call {@linkcode removeSnapshot} before containerd
 * creates the snapshot, which would then remain.
 */
export async function prepareSnapshot(
  context: EngineContext,
  options: { id: string; chainId: string; leaseId?: string; signal: AbortSignal },
): Promise<Mount[]> {
  const { client, snapshotter } = context;
  const { id, chainId, leaseId, signal } = options;
  const prepare = async () => {
    signal.throwIfAborted();
    const { mounts } = await client.snapshots.prepare(
      { snapshotter, key: snapshotKey(id), parent: chainId, labels: { [SNAPSHOT_OWNER_LABEL]: id } },
      leaseId === undefined ? {} : inLease(leaseId),
    );
    // Without overlayfs, the snapshot is a plain copy of the container image. A malicious image could contain
    // a file with the name that the agent uses for a container's ext4 disk. Delete such a file, so that it is
    // never mounted as a file system.
    await context.ownDisks.deleteImage(mounts);
    return mounts;
  };
  try {
    return await prepareWithRetry(prepare);
  } catch (error) {
    // If the snapshot already exists, it is left over from an agent that was killed while creating the
    // container. Replace it.
    if (!(error instanceof RuntimeError && error.code === "already-exists")) throw error;
    await removeSnapshot(context, id, signal);
    return await prepare();
  }
}

/**
 * Syncs the directories of a new writable snapshot to disk. Otherwise, a power failure could lose the
 * directories but keep containerd's record of the snapshot, and the container could not restart.
 */
export async function syncSnapshot(mounts: readonly Mount[]): Promise<void> {
  const dir = await layerDirectory(mounts);
  if (dir !== undefined) await syncLayerName(dir);
}

/**
 * Returns the mounts of the container's writable snapshot; undefined if it does not exist. Throws `failed` if
 * its directories are missing.
 */
export async function findSnapshot(
  context: Pick<EngineContext, "client" | "snapshotter">,
  id: string,
  signal?: AbortSignal,
): Promise<Mount[] | undefined> {
  const { client, snapshotter } = context;
  const { mounts } =
    await ignoreNotFound(client.snapshots.mounts({ snapshotter, key: snapshotKey(id) }, { signal })) ?? {};
  if (mounts === undefined) return undefined;
  for (const path of mounts.flatMap(({ options }) => options.flatMap(writableDirectory))) {
    if (await isDirectory(path)) continue;
    const reason = `it is damaged, "${path}" is missing`;
    throw cannot(`use the writable layer of container "${id}"`, "failed", reason);
  }
  return mounts;
}

function writableDirectory(option: string): string[] {
  return /^(?:upperdir|workdir)=(.+)$/.exec(option)?.slice(1) ?? [];
}

/** Removes the container's snapshot with its data. Idempotent. */
export async function removeSnapshot(
  context: Pick<EngineContext, "client" | "snapshotter" | "absenceMs">,
  id: string,
  signal?: AbortSignal,
): Promise<void> {
  const { client, snapshotter, absenceMs } = context;
  const request = { snapshotter, key: snapshotKey(id) };
  await retryWhileUnavailable(() => ignoreNotFound(client.snapshots.remove(request, { signal })), {
    signal,
    absenceMs,
  });
}

/** Returns the ids of the containers that have a snapshot. */
export async function snapshotOwners(
  context: Pick<EngineContext, "client" | "snapshotter">,
): Promise<string[]> {
  const { client, snapshotter } = context;
  const filters = [`labels."${SNAPSHOT_OWNER_LABEL}"`];
  const owners: string[] = [];
  const messages = client.snapshots.list({ snapshotter, filters }, { timeoutMs: DEFAULT_CALL_TIMEOUT_MS });
  for await (const { info } of messages) {
    owners.push(...info.map((snapshot) => snapshot.labels[SNAPSHOT_OWNER_LABEL]));
  }
  return owners;
}
