import type { ContainerdClient } from "../containerd/client.ts";
import { isNotFound } from "../containerd/errors.ts";
import { retryWhileUnavailable } from "../containerd/retries.ts";

/**
 * Label of the containerd leases that image pulls and loads create. If the agent is killed, the next agent finds the remaining
 * leases by this label and deletes them. The value is not empty, because containerd drops labels without a value.
 */
const LEASE_LABEL = "hypercore.engine/image";
/** Time after which containerd deletes a lease that was never released, in milliseconds. */
const LEASE_LIFETIME_MS = 24 * 60 * 60 * 1000;

/**
 * Runs `work` under a new containerd lease. Until `work` ends, the lease protects the content and snapshots that `work` creates
 * from garbage collection. Afterwards, unreferenced content and snapshots are deleted.
 */
export async function withLease<T>(
  client: ContainerdClient,
  work: (leaseId: string) => Promise<T>,
  signal?: AbortSignal,
): Promise<T> {
  const id = `hypercore-image-${crypto.randomUUID()}`;
  const expiry = new Date(Date.now() + LEASE_LIFETIME_MS).toISOString();
  signal?.throwIfAborted();
  let failed = true;
  try {
    // Create the containerd lease without passing `signal`. The `finally` block deletes the lease even if
    // this call fails, because containerd may have created it although the response was lost.
    await client.leases.create({ id, labels: { [LEASE_LABEL]: "1", "containerd.io/gc.expire": expiry } });
    signal?.throwIfAborted();
    const result = await work(id);
    failed = false;
    return result;
  } finally {
    // If `work` has failed, have containerd collect the lease's data immediately (`sync`), because the cause
    // may be a full disk.
    await retryWhileUnavailable(() => client.leases.delete({ id, sync: failed })).catch((error) => {
      if (!failed && !isNotFound(error)) throw error;
    });
  }
}

/** Deletes the leases that a killed agent left in this containerd namespace. Returns their number. */
export async function deleteOrphanedLeases(client: ContainerdClient, signal?: AbortSignal): Promise<number> {
  const { leases } = await client.leases.list({ filters: [`labels."${LEASE_LABEL}"`] }, { signal });
  for (const { id } of leases) await client.leases.delete({ id }, { signal });
  return leases.length;
}

/**
 * Adds a snapshot to a containerd lease, which protects it from garbage collection. The snapshot need not
 * exist yet.
 */
export async function leaseSnapshot(
  client: ContainerdClient,
  snapshot: { snapshotter: string; key: string },
  options: { leaseId: string; signal?: AbortSignal },
): Promise<void> {
  await client.leases.addResource(
    { id: options.leaseId, resource: { id: snapshot.key, type: `snapshots/${snapshot.snapshotter}` } },
    { signal: options.signal },
  );
}
