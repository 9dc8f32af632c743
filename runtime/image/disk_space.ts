import { statfs } from "node:fs/promises";
import type { ContainerdClient } from "../containerd/client.ts";
import { formatSize } from "../disk_level.ts";
import { RuntimeError } from "../lib/errors.ts";
import { hasContent } from "./content.ts";
import { contentRoot } from "./content_root.ts";
import type { Descriptor } from "./manifest.ts";

/** Maximum size of a layer, bytes; more than any known registry accepts. */
export const MAX_LAYER_BYTES = 128 * 2 ** 30;

/** Tries to free disk space until this number of bytes is available. Does not throw if that is impossible. */
export type MakeRoom = (bytes: number) => Promise<void>;

/**
 * Checks the sizes of an image's blobs before their download. Throws `invalid` for an implausible layer size, and `exhausted` if
 * the disk of containerd's content store has no space for the missing blobs, even after `makeRoom`.
 */
export async function requireRoom(
  client: ContainerdClient,
  blobs: readonly Descriptor[],
  options: { image: string; makeRoom?: MakeRoom; signal?: AbortSignal },
): Promise<void> {
  const { image, makeRoom, signal } = options;
  const tooLarge = blobs.find(({ size }) => size > MAX_LAYER_BYTES);
  if (tooLarge !== undefined) {
    throw new RuntimeError(
      "invalid",
      `Cannot pull image "${image}": layer ${tooLarge.digest} has ${formatSize(tooLarge.size)}, and ${
        formatSize(MAX_LAYER_BYTES)
      } are the most`,
    );
  }
  let freeBytes = await freeContentBytes(client, signal);
  if (freeBytes === undefined || totalOf(blobs) <= freeBytes) return;
  const missing: Descriptor[] = [];
  for (const blob of blobs) if (!await hasContent(client, blob.digest, signal)) missing.push(blob);
  if (totalOf(missing) <= freeBytes) return;
  await makeRoom?.(totalOf(missing));
  freeBytes = await freeContentBytes(client, signal) ?? 0;
  if (totalOf(missing) <= freeBytes) return;
  throw new RuntimeError(
    "exhausted",
    `Cannot pull image "${image}": it takes ${formatSize(totalOf(missing))}, and the disk has ${
      formatSize(freeBytes)
    } free`,
  );
}

/**
 * Returns the free disk space of the content store, in bytes. Returns undefined if its directory is not accessible, for example
 * because containerd runs in a container.
 */
async function freeContentBytes(
  client: ContainerdClient,
  signal: AbortSignal | undefined,
): Promise<number | undefined> {
  const root = await contentRoot(client, signal);
  if (root === undefined) return undefined;
  try {
    const { bavail, bsize } = await statfs(root);
    return bavail * bsize;
  } catch {
    return undefined;
  }
}

function totalOf(blobs: readonly Descriptor[]): number {
  return blobs.reduce((sum, { size }) => sum + size, 0);
}
