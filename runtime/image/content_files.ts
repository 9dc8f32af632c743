import { createHash } from "node:crypto";
import type { ContainerdClient } from "../containerd/client.ts";
import { ignoreMissing, syncDirectory } from "../lib/files.ts";

/** Number of bytes per read from a blob's file. */
const READ_BYTES = 1 << 20;

/**
 * Verifies a blob's file against the digest, and deletes the file if it is corrupt, so that the blob can be
 * written again. Returns false if the file is missing or was deleted. Returns true if it is intact, or if
 * containerd's directory is not accessible.
 */
export async function keepIfIntact(
  client: ContainerdClient,
  digest: string,
  signal?: AbortSignal,
): Promise<boolean> {
  const root = await visibleRoot(client, signal);
  if (root === undefined) return true;
  const [algorithm, hex] = digest.split(":");
  const path = `${root}/blobs/${algorithm}/${hex}`;
  using file = await Deno.open(path).catch(ignoreMissing);
  if (file === undefined) return false;
  const hash = createHash(algorithm);
  const buffer = new Uint8Array(READ_BYTES);
  for (let count = await file.read(buffer); count !== null; count = await file.read(buffer)) {
    signal?.throwIfAborted();
    hash.update(buffer.subarray(0, count));
  }
  if (hash.digest("hex") === hex) return true;
  await Deno.remove(path).catch(ignoreMissing);
  return false;
}

/**
 * Syncs the blob directory to disk. containerd 1.6 syncs the content of a blob, but not the rename that
 * commits the blob.
 */
export async function syncBlobNames(client: ContainerdClient, signal?: AbortSignal): Promise<void> {
  const root = await visibleRoot(client, signal);
  if (root !== undefined) await syncDirectory(`${root}/blobs/sha256`).catch(ignoreMissing);
}

/**
 * Removes unfinished downloads from containerd's content store if a power failure has lost the `ref` file
 * that names them. containerd can never find such a download again. Running downloads are not affected,
 * because containerd writes the `ref` file before it creates the data file.
 */
export async function removeNamelessIngests(client: ContainerdClient, signal?: AbortSignal): Promise<void> {
  const root = await visibleRoot(client, signal);
  if (root === undefined) return;
  for (const { name } of await Array.fromAsync(Deno.readDir(`${root}/ingest`)).catch(ignoreMissing) ?? []) {
    const dir = `${root}/ingest/${name}`;
    if (await Deno.stat(`${dir}/data`).catch(ignoreMissing) === undefined) continue;
    const key = await Deno.readTextFile(`${dir}/ref`).catch(ignoreMissing);
    if (key !== undefined && /^\0*$/.test(key)) await Deno.remove(dir, { recursive: true });
  }
}

/** Returns the directory of containerd's content store, or undefined if this process cannot see it. */
export async function visibleRoot(
  client: ContainerdClient,
  signal?: AbortSignal,
): Promise<string | undefined> {
  const root = await contentRoot(client, signal);
  return root !== undefined && await Deno.stat(root).then(() => true, () => false) ? root : undefined;
}

/**
 * Returns the directory of containerd's content store, or undefined if containerd does not report it. The directory may be
 * inaccessible to this process.
 */
export async function contentRoot(
  client: ContainerdClient,
  signal?: AbortSignal,
): Promise<string | undefined> {
  const filters = ["type==io.containerd.content.v1"];
  const { plugins } = await client.introspection.plugins({ filters }, { signal });
  return plugins.find(({ exports }) => exports.root !== undefined)?.exports.root;
}

/**
 * Returns the path of an ingest's temporary file, which containerd renames on commit. Returns undefined if there is no ingest with
 * this key, or if containerd's directory is not accessible.
 */
export async function ingestFile(client: ContainerdClient, key: string): Promise<string | undefined> {
  const root = await contentRoot(client);
  try {
    for await (const { name } of Deno.readDir(`${root}/ingest`)) {
      const dir = `${root}/ingest/${name}`;
      // The `ref` file contains NAMESPACE/NUMBER/KEY. Reading fails if the ingest has finished in the
      // meantime.
      const [namespace, , ...rest] = (await Deno.readTextFile(`${dir}/ref`).catch(() => "")).split("/");
      if (namespace === client.namespace && rest.join("/") === key) return `${dir}/data`;
    }
  } catch (error) {
    if (!(error instanceof Deno.errors.NotFound)) throw error;
  }
  return undefined;
}
