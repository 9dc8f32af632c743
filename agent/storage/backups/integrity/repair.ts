/**
 * Checks and repairs a backup repository. No backup may write to the repository meanwhile. Each function can
 * be interrupted and repeated.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { sha256Hex } from "../../../../runtime/lib/digests.ts";
import { cannot } from "../../../../runtime/lib/errors.ts";
import { MAX_REPOSITORY_FILE_BYTES } from "../limits.ts";
import {
  CHUNK_BYTES,
  type FileName,
  type FileType,
  type RepositoryFiles,
  snapshotArgument,
} from "../repository.ts";
import { type Restic, ResticError, type ResticRun } from "../restic.ts";
import type { MasterKey } from "../restic_crypto.ts";
import { blobsInHeader, blobsInIndex, type PackedBlob, salvagedPack } from "./packs.ts";

/** Matches the errors of `restic stats` for a data blob or a directory that the index does not list. */
const MISSING_BLOB = /blob \S+ not found|id \S+ not found in repository/;

/** A backup repository on one node that is being checked or repaired. */
export interface CheckedRepository extends Pick<ResticRun, "repository" | "password" | "files"> {
  restic: Pick<Restic, "run" | "forgetAll">;
  signal: AbortSignal;
}

/**
 * Returns whether these snapshots exist, and all their data is in the index and in files of the right size. A
 * result of false does not prove damage, because restic fails in the same way after a network error.
 */
export async function passesCheck(
  examined: CheckedRepository,
  snapshots: readonly string[],
): Promise<boolean> {
  if (!(await namesOf(examined, "snapshots")).isSupersetOf(new Set(snapshots))) return false;
  const files = without(
    examined.files,
    ({ type, name }) => type === "snapshots" && !snapshots.includes(name),
  );
  try {
    await examined.restic.run(["check", "--no-lock", "--with-cache"], { ...examined, files });
    return true;
  } catch (error) {
    if (error instanceof ResticError) return false;
    throw error;
  }
}

/**
 * Fetches intact copies of missing or `damaged` packs and `snapshots` from a mirror of the repository, where
 * the mirror has them.
 */
export async function fetchIntact(
  examined: CheckedRepository,
  { mirror, damaged, snapshots }: {
    mirror: RepositoryFiles;
    damaged: readonly string[];
    snapshots: readonly string[];
  },
): Promise<void> {
  const { files, signal } = examined;
  // Do not repair from a mirror of the restic repository that has no encryption key in common with it. Such a
  // mirror was initialized separately.
  const keys = await namesOf({ files: mirror, signal }, "keys");
  if (keys.isDisjointFrom(await namesOf(examined, "keys"))) return;
  for (const type of ["data", "snapshots"] as const) {
    const intact = (await namesOf(examined, type)).difference(new Set(damaged));
    for (const name of (await namesOf({ files: mirror, signal }, type)).difference(intact)) {
      if (type === "snapshots" && !snapshots.includes(name)) continue;
      const content = await contentOf({ files: mirror, signal }, { type, name });
      if (sha256Hex(content) === name) await store({ files, signal }, { type, content });
    }
  }
}

/**
 * Deletes the files named in `suspects` if they are damaged, after saving their intact blobs. Then rebuilds
 * the index so that it lists only existing data, which makes the next backup store the rest again.
 */
export async function removeDamage(examined: CheckedRepository, suspects: readonly string[]): Promise<void> {
  const { restic, repository, files, signal } = examined;
  // Clear restic's cache, which may itself be damaged, or may hide what the repository has lost.
  await restic.forgetAll(repository);
  const key: MasterKey = JSON.parse((await restic.run(["cat", "--no-lock", "masterkey"], examined)).output);
  const damaged = new Map<string, FileName>();
  for (const type of ["data", "index", "snapshots"] as const) {
    for (const name of (await namesOf(examined, type)).intersection(new Set(suspects))) {
      const content = await contentOf(examined, { type, name });
      if (sha256Hex(content) === name) continue;
      damaged.set(name, { type, name });
      if (type !== "data") continue;
      const blobs = blobsInHeader(content, key) ?? await indexedBlobs(examined, { name, key });
      const salvaged = salvagedPack(content, { blobs, key });
      if (salvaged !== undefined) await store(examined, { type, content: salvaged });
    }
  }
  await restic.run(["unlock"], examined);
  // Use the old command name `rebuild-index`, because its replacement `repair index` needs restic 0.16.
  await restic.run(["rebuild-index"], {
    ...examined,
    files: without(files, ({ name }) => damaged.has(name)),
  });
  for (const file of damaged.values()) await files.remove(file, signal);
}

/**
 * Returns the snapshots that are missing, or that need data that the index does not list. Throws if that
 * cannot be determined.
 */
export async function lostSnapshots(
  examined: CheckedRepository,
  snapshots: readonly string[],
): Promise<string[]> {
  const present = await namesOf(examined, "snapshots");
  return [
    ...snapshots.filter((name) => !present.has(name)),
    ...await incomplete(examined, snapshots.filter((name) => present.has(name))),
  ];
}

async function incomplete(
  examined: CheckedRepository,
  snapshots: readonly string[],
): Promise<readonly string[]> {
  if (snapshots.length === 0) return [];
  try {
    // Check the snapshots with `restic stats --mode=raw-data`, which looks up each of their blobs and fails
    // if one is missing. `restic check` would not say which snapshots are affected.
    const args = ["stats", "--no-lock", "--json", "--mode=raw-data", ...snapshots.map(snapshotArgument)];
    const { output } = await examined.restic.run(args, examined);
    if (JSON.parse(output).snapshots_count === snapshots.length) return [];
    throw cannot("check the backups", "failed", "restic has skipped a snapshot");
  } catch (error) {
    if (!(error instanceof ResticError && MISSING_BLOB.test(error.stderr))) throw error;
  }
  if (snapshots.length === 1) return snapshots;
  const half = snapshots.length >> 1;
  return [
    ...await incomplete(examined, snapshots.slice(0, half)),
    ...await incomplete(examined, snapshots.slice(half)),
  ];
}

async function indexedBlobs(
  examined: CheckedRepository,
  pack: { name: string; key: MasterKey },
): Promise<PackedBlob[]> {
  for (const name of await namesOf(examined, "index")) {
    const blobs = blobsInIndex(await contentOf(examined, { type: "index", name }), pack);
    if (blobs.length > 0) return blobs;
  }
  return [];
}

/** Returns a view of a repository that does not list some files. */
function without(files: RepositoryFiles, isHidden: (file: FileName) => boolean): RepositoryFiles {
  return {
    ...files,
    async *list(type, signal) {
      for await (const file of files.list(type, signal)) if (!isHidden(file)) yield file;
    },
  };
}

type FileAccess = Pick<CheckedRepository, "files" | "signal">;

async function namesOf({ files, signal }: FileAccess, type: FileType): Promise<Set<string>> {
  return new Set(await Array.fromAsync(files.list(type, signal), ({ name }) => name));
}

async function contentOf({ files, signal }: FileAccess, file: FileName): Promise<Buffer> {
  const chunks: Uint8Array[] = [];
  let size = 0;
  for await (const chunk of files.read(file, { offset: 0 }, signal)) {
    chunks.push(chunk);
    size += chunk.length;
    if (size > MAX_REPOSITORY_FILE_BYTES) {
      throw cannot(`read "${file.type}/${file.name}"`, "exhausted", "it is too large");
    }
  }
  return Buffer.concat(chunks);
}

function store({ files, signal }: FileAccess, { type, content }: { type: FileType; content: Buffer }) {
  const chunks = [];
  for (let at = 0; at < content.length; at += CHUNK_BYTES) {
    chunks.push(content.subarray(at, at + CHUNK_BYTES));
  }
  return files.write(
    { type, name: sha256Hex(content), size: content.length },
    ReadableStream.from(chunks),
    signal,
  );
}
