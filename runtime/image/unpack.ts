import { dirname } from "node:path";
import type { Info } from "../../proto/gen/containerd/services/snapshots/v1/snapshots_pb.ts";
import type { Mount } from "../../proto/gen/containerd/types/types_pb.ts";
import { type ContainerdClient, inLease, NO_TIMEOUT } from "../containerd/client.ts";
import { ignoreNotFound, isNotFound } from "../containerd/errors.ts";
import { prepareWithRetry } from "../containerd/retries.ts";
import { allDone } from "../lib/async.ts";
import { runCommand } from "../lib/command.ts";
import { cannot, isDiskFull, RuntimeError } from "../lib/errors.ts";
import { syncDirectory, syncFileSystem, syncTree } from "../lib/files.ts";
import type { KeyedLock } from "../lib/locks.ts";
import { snapshotLayers } from "../oci/rootfs.ts";
import { addLabels } from "./content.ts";
import { leaseSnapshot } from "./lease.ts";
import type { Descriptor } from "./manifest.ts";
import type { ImageSpace } from "./space.ts";

/**
 * Label of a layer's snapshot with a hash of the names, sizes and times of its files right after unpacking.
 * It is used to detect later damage; see {@linkcode fingerprintOf}.
 */
const FINGERPRINT_LABEL = "hypercore.engine/fingerprint";

export interface UnpackContext {
  client: ContainerdClient;
  snapshotter: string;
  /**
   * One lock per chain id, which identifies an image layer together with the layers below it, so that the
   * same layer is not unpacked twice at once.
   */
  chains: KeyedLock;
  space: ImageSpace;
  leaseId: string;
  signal?: AbortSignal;
}

/** Layer of an image, with the chain ids that name its snapshot and the parent snapshot. */
export interface LayerToUnpack {
  descriptor: Descriptor;
  diffId: string;
  chainId: string;
  /** Chain id that names the parent snapshot; empty for the lowest layer. */
  parent: string;
}

/**
 * Unpacks a layer into a committed snapshot that is named by its chain id, and syncs its files to the disk before the commit. If the
 * snapshot exists, repairs it if its files have changed. Throws `failed` if the digest of the unpacked layer differs from its diff id.
 */
export function unpackLayer(context: UnpackContext, layer: LayerToUnpack): Promise<void> {
  return context.chains.run(layer.chainId, () => unpackLocked(context, layer), { signal: context.signal });
}

/**
 * Unpacks an image layer from an untrusted source, and verifies its content against its diff id. {@linkcode
 * unpackLayer} would skip a layer whose snapshot already exists; this function then unpacks it again, only
 * for the verification.
 */
export function unpackUntrustedLayer(context: UnpackContext, layer: LayerToUnpack): Promise<void> {
  const { client, snapshotter, chains, signal } = context;
  return chains.run(layer.chainId, async () => {
    if (await findLayer(context, layer.chainId) !== undefined) {
      await withFiles(
        context,
        layer,
        async ({ key }) => void await client.snapshots.remove({ snapshotter, key }),
      );
    }
    await unpackLocked(context, layer);
  }, { signal });
}

/** Labels a layer's blob with the digest of its uncompressed content, as containerd's own clients do. */
export function labelLayer(
  client: ContainerdClient,
  layer: LayerToUnpack,
  signal?: AbortSignal,
): Promise<void> {
  const labels = { "containerd.io/uncompressed": layer.diffId };
  return addLabels(client, layer.descriptor.digest, { labels, signal });
}

/**
 * Returns the committed snapshot of a layer, or undefined if there is none. First adds the snapshot to the
 * lease, so that garbage collection cannot remove it afterwards.
 */
export async function findLayer(context: UnpackContext, chainId: string): Promise<Info | undefined> {
  const { client, snapshotter, leaseId, signal } = context;
  await leaseSnapshot(client, { snapshotter, key: chainId }, { leaseId, signal });
  return (await ignoreNotFound(client.snapshots.stat({ snapshotter, key: chainId }, { signal })))?.info;
}

/**
 * Returns the media type to declare to containerd for unpacking a layer. Some builders declare gzipped layers as uncompressed, or
 * vice versa. The returned type therefore always includes a compression, which makes containerd detect the actual one. Zstd layers
 * get the OCI type, because containerd does not support Docker's type.
 */
function appliedType(mediaType: string): string {
  return `application/vnd.oci.image.layer.v1.tar+${mediaType.endsWith("zstd") ? "zstd" : "gzip"}`;
}

async function unpackLocked(
  context: UnpackContext,
  layer: LayerToUnpack,
  { isRetry = false } = {},
): Promise<void> {
  const { client, snapshotter, leaseId, signal } = context;
  const existing = await findLayer(context, layer.chainId);
  if (existing !== undefined) {
    return await repairIfDamaged(context, layer, existing.labels[FINGERPRINT_LABEL]);
  }
  try {
    await withFiles(context, layer, async ({ key, dir }) => {
      const labels = await settle(dir, signal);
      await client.snapshots.commit(
        { snapshotter, name: layer.chainId, key, labels },
        { signal, ...inLease(leaseId) },
      );
    });
  } catch (error) {
    const lacksSpace = isDiskFull(error) || error instanceof RuntimeError && error.code === "exhausted";
    // Free as much space as possible and retry, because it is unknown how many bytes and inodes the layer needs.
    if (lacksSpace && !isRetry && await context.space.reclaimAll()) {
      return await unpackLocked(context, layer, { isRetry: true });
    }
    // Another client, such as ctr, has unpacked the same layer in the meantime.
    if (!(error instanceof RuntimeError && error.code === "already-exists")) throw error;
  }
}

/**
 * Repairs the snapshot of an unpacked layer if its files no longer match the hash that was recorded after
 * unpacking. The repair happens in place, because a snapshot cannot be removed while containers or other
 * layers are based on it.
 */
async function repairIfDamaged(
  context: UnpackContext,
  layer: LayerToUnpack,
  fingerprint?: string,
): Promise<void> {
  const { client, snapshotter, signal } = context;
  if (fingerprint === undefined) return; // no hash of the layer's files was recorded, because another containerd client unpacked it, so damage cannot be detected
  const dir = await committedDirectory(context, layer.chainId);
  if (dir === undefined || await fingerprintOf(dir, signal) === fingerprint) return;
  await withFiles(context, layer, async (intact) => {
    await restoreLayer(dir, { from: intact.dir!, signal });
    await client.snapshots.remove({ snapshotter, key: intact.key });
  });
  const info = { name: layer.chainId, labels: await settle(dir, signal) };
  await client.snapshots.update(
    { snapshotter, info, updateMask: { paths: [`labels.${FINGERPRINT_LABEL}`] } },
    { signal },
  );
}

/**
 * Syncs the files of a layer to the disk, and returns the labels of its snapshot. containerd does not sync the
 * layers that it unpacks, so a power cut could leave their files empty.
 */
async function settle(dir: string | undefined, signal?: AbortSignal): Promise<Record<string, string>> {
  if (dir === undefined) return await syncFileSystem(undefined, signal).then(() => ({}));
  const [fingerprint] = await allDone([fingerprintOf(dir, signal), syncLayer(dir, signal)]);
  return { [FINGERPRINT_LABEL]: fingerprint };
}

/**
 * Returns the {@linkcode layerDirectory} of a committed snapshot. Creates a temporary view, because
 * containerd reveals the directory only in the mounts of a view.
 */
async function committedDirectory(context: UnpackContext, chainId: string): Promise<string | undefined> {
  const { client, snapshotter, leaseId, signal } = context;
  const key = `check-${crypto.randomUUID()} ${chainId}`;
  const { mounts } = await prepareWithRetry(() =>
    client.snapshots.view({ snapshotter, key, parent: chainId }, { signal, ...inLease(leaseId) })
  );
  await client.snapshots.remove({ snapshotter, key });
  return await layerDirectory(mounts);
}

/**
 * Unpacks a layer into an active snapshot and calls `use`, which must commit or remove the snapshot. Removes
 * the snapshot after a failure.
 */
async function withFiles(
  context: UnpackContext,
  layer: LayerToUnpack,
  use: (snapshot: { key: string; dir: string | undefined }) => Promise<void>,
): Promise<void> {
  const { client, snapshotter, leaseId, signal } = context;
  const key = `extract-${crypto.randomUUID()} ${layer.chainId}`;
  const { mounts } = await prepareWithRetry(() =>
    client.snapshots.prepare({ snapshotter, key, parent: layer.parent }, { signal, ...inLease(leaseId) })
  );
  try {
    const dir = await layerDirectory(mounts);
    await context.space.watch(async (signal) => {
      const { applied } = await client.diff.apply(
        {
          diff: {
            mediaType: appliedType(layer.descriptor.mediaType),
            digest: layer.descriptor.digest,
            size: BigInt(layer.descriptor.size),
          },
          mounts,
        },
        { signal, timeoutMs: NO_TIMEOUT, ...inLease(leaseId) },
      );
      if (applied?.digest !== layer.diffId) {
        const reason = `its digest is ${applied?.digest}, but the image expects ${layer.diffId}`;
        throw cannot(`unpack layer "${layer.descriptor.digest}"`, "failed", reason);
      }
    }, { dir, signal });
    await use({ key, dir });
  } catch (error) {
    await client.snapshots.remove({ snapshotter, key }).catch((cleanup) => {
      if (!isNotFound(cleanup) && error instanceof RuntimeError && error.code !== "unavailable") {
        throw cleanup;
      }
    });
    throw error;
  }
}

/** Shell script that hashes the names of everything in the directory $1, and the sizes and times of regular files. */
const FINGERPRINT =
  /* sh */ `find "$1" -type f -printf '%P %s %T@\\0' -o -printf '%P %y\\0' | sort -z | sha256sum`;

/**
 * Returns the directory with the files of a snapshot's topmost layer. Returns undefined if the snapshotter has no such directories, or
 * if this process cannot see them.
 */
export async function layerDirectory(mounts: readonly Mount[]): Promise<string | undefined> {
  const dir = snapshotLayers(mounts)?.[0];
  return dir !== undefined && await Deno.stat(dir).then(() => true, () => false) ? dir : undefined;
}

/**
 * Syncs a layer's files, and the directory entries that lead to them, to disk. containerd syncs only its own
 * metadata.
 */
async function syncLayer(dir: string, signal?: AbortSignal): Promise<void> {
  await syncTree(dir, signal);
  await syncLayerName(dir);
}

/** Syncs the directory entries that lead to a layer's directory, such as `snapshots/7/fs`, to disk. */
export async function syncLayerName(dir: string): Promise<void> {
  await Promise.all([dirname(dir), dirname(dirname(dir))].map(syncDirectory));
}

/** Returns a hash that changes if a file of a layer is lost, truncated or written to. Does not read the files' content. */
export async function fingerprintOf(dir: string, signal?: AbortSignal): Promise<string> {
  return (await run(dir, { program: "sh", args: ["-c", FINGERPRINT, "sh", dir], signal })).slice(0, 64);
}

/** Replaces the files of a damaged layer with those of an intact copy. Processes keep the files that they have open. */
async function restoreLayer(
  dir: string,
  { from, signal }: { from: string; signal?: AbortSignal },
): Promise<void> {
  // Copy the files instead of hard-linking them, because the cp of uutils drops file capabilities when it
  // creates hard links.
  const args = ["--archive", "--remove-destination", "--no-target-directory", "--", from, dir];
  await run(dir, { program: "cp", args, signal });
}

async function run(
  dir: string,
  command: { program: string; args: readonly string[]; signal?: AbortSignal },
): Promise<string> {
  const { code, stdout, stderr } = await runCommand({ ...command, timeoutMs: Infinity });
  if (code !== 0) throw cannot(`use layer "${dir}"`, "failed", stderr.trim());
  return stdout;
}
