import { createHash } from "node:crypto";
import type { ContainerdClient } from "../containerd/client.ts";
import { ignoreMissing, syncDirectory } from "../lib/files.ts";
import { fileBlocks } from "./blocks.ts";

/** What a containerd reports about its content store. */
interface ContentStore {
  root: string | undefined;
  version: string;
}

/** The content store of each client. A pull needs it several times for each layer. */
const stores = new WeakMap<ContainerdClient, ContentStore>();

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
  const path = blobPath(root, digest);
  using file = await Deno.open(path).catch(ignoreMissing);
  if (file === undefined) return false;
  if (await digestOfFile(file, { algorithm: digest.split(":")[0], signal }) === digest) return true;
  await Deno.remove(path).catch(ignoreMissing);
  return false;
}

/** Reads a whole file, and returns its digest, such as `sha256:…`. */
export async function digestOfFile(
  file: Deno.FsFile,
  { algorithm, signal }: { algorithm: string; signal?: AbortSignal },
): Promise<string> {
  const hash = createHash(algorithm);
  for await (const block of fileBlocks(file)) {
    signal?.throwIfAborted();
    hash.update(block);
  }
  return `${algorithm}:${hash.digest("hex")}`;
}

/** Returns the path of a blob's file in the content store at `root`. */
export function blobPath(root: string, digest: string): string {
  return `${root}/blobs/${digest.replace(":", "/")}`;
}

/**
 * Reports whether this process should verify large blobs and move their files into the content store itself. Debian 12's
 * containerd 1.6 takes more than three times as long to hash them. containerd 2 commits its blobs itself, because it also protects
 * them with fs-verity.
 */
export async function acceptsFiles(client: ContainerdClient): Promise<boolean> {
  return /^v?1\./.test((await contentStore(client)).version);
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
  return (await contentStore(client, signal)).root;
}

async function contentStore(client: ContainerdClient, signal?: AbortSignal): Promise<ContentStore> {
  const known = stores.get(client);
  if (known !== undefined) return known;
  const [{ plugins }, { version }] = await Promise.all([
    client.introspection.plugins({ filters: ["type==io.containerd.content.v1"] }, { signal }),
    client.version.version({}, { signal }),
  ]);
  const store = { root: plugins.find(({ exports }) => exports.root !== undefined)?.exports.root, version };
  stores.set(client, store);
  return store;
}

/**
 * Returns the path of an ingest's temporary file, which containerd renames on commit. Returns undefined if there is no ingest with
 * this key, or if containerd's directory is not accessible.
 */
export async function ingestPath(client: ContainerdClient, key: string): Promise<string | undefined> {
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
