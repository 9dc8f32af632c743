import { createHash } from "node:crypto";
import { statfs } from "node:fs/promises";
import { basename, dirname } from "node:path";
import { create, equals, fromJsonString, toJsonString } from "@bufbuild/protobuf";
import type { Reclaim } from "../../../runtime/kernel/disk_level.ts";
import {
  type Backup,
  type BackupCatalog,
  BackupCatalogSchema,
  type BackupContext,
  ReadingSchema,
} from "../../../proto/gen/hypercore/v1/backup_pb.ts";
import { cannot, RuntimeError } from "../../../runtime/lib/errors.ts";
import { KeyedLock } from "../../../runtime/lib/locks.ts";
import {
  ignoreMissing,
  makeDirectory,
  removeAll,
  syncDirectory,
  writeAtomically,
} from "../../../runtime/lib/files.ts";
import { type Tagged, tagOf } from "../../../runtime/lib/error_tags.ts";
import { readSpare, reconcile, writeSpare } from "./integrity/spares.ts";
import { readBack, type ReadBackOptions } from "./integrity/stored_files.ts";
import { MAX_REPOSITORY_FILE_BYTES } from "./limits.ts";
import {
  type ByteRange,
  CHUNK_BYTES,
  FILE_TYPES,
  type FileName,
  type FileType,
  isHash,
  parseFileName,
  type RepositoryFiles,
  volumeOf,
} from "./repository.ts";
import type { OnProgress } from "../../../runtime/lib/progress.ts";

/** Directory of the repositories in the agent's data directory. */
export const BACKUPS_DIR = "backups";

/** End of the error message of a node without free disk space. Other nodes compare it, so it must not change. */
const DISK_FULL = "the disk of the node is nearly full";
const CATALOG = "catalog.json";
/** Directory of incomplete files in a repository. */
const DRAFTS = "drafts";
/**
 * Directory with spare copies of a backup repository's catalog, configuration and keys, from which damaged
 * originals are repaired.
 */
const SPARES = "spares";

/** Change to a repository's catalog: a new or changed backup, ids of removed snapshots, and the time of a pruning. */
export interface CatalogChange {
  added?: Backup;
  /** Metadata of the added backup, which is stored under the key `added.context`. */
  context?: BackupContext;
  removed?: readonly string[];
  prunedAtMs?: number;
  /** Ids of the snapshots to mark as lost. `healed` lists the snapshots to mark as intact again. */
  lost?: readonly string[];
  healed?: readonly string[];
  /** If true, all files of the repository become due for verification. */
  isSuspect?: boolean;
}

/**
 * Backup repositories on this node, which contain backups of other nodes' volumes. Each is a directory in restic's layout, with a
 * catalog of its complete backups.
 */
export class RepositoryStore {
  readonly #reserve: number;
  readonly #reclaim: Reclaim | undefined;
  readonly #lock = new KeyedLock();

  /** `dir` is an absolute path. `reserve` is the fraction of the disk that must stay free. */
  constructor(readonly dir: string, { reserve, reclaim }: { reserve: number; reclaim?: Reclaim }) {
    this.#reclaim = reclaim;
    this.#reserve = reserve;
  }

  /** Removes incomplete files that an earlier run of the agent has left. */
  async clean(): Promise<void> {
    for (const repository of await namesIn(this.dir)) await removeAll(`${this.dir}/${repository}/${DRAFTS}`);
  }

  /** Returns the catalogs of all repositories. If `volume` is set, returns only the catalogs of that volume. */
  async catalogs(volume = ""): Promise<BackupCatalog[]> {
    const names = (await namesIn(this.dir)).filter((name) => {
      return volume === "" ? name.includes("@") : name.startsWith(`${volume}@`);
    });
    return await Promise.all(names.map((name) => this.catalog(name)));
  }

  /** Returns the catalog of a repository. If the repository does not exist, the catalog is empty. */
  async catalog(repository: string): Promise<BackupCatalog> {
    const text = (await readSpare(this.#sparePath(repository, CATALOG)))?.toString() ??
      await Deno.readTextFile(`${this.#path(repository)}/${CATALOG}`).catch(ignoreMissing);
    if (text === undefined) return create(BackupCatalogSchema, { repository });
    return fromJsonString(BackupCatalogSchema, text, { ignoreUnknownFields: true });
  }

  /**
   * Adds a backup to the catalog of a repository, and removes the backups in `removed` with their snapshots. Throws `precondition`
   * if the snapshot of the added backup is missing.
   */
  async change(
    repository: string,
    { added, context, removed = [], prunedAtMs, lost = [], healed = [], isSuspect }: CatalogChange,
  ): Promise<BackupCatalog> {
    for (const name of removed) parseFileName({ type: "snapshots", name });
    return await this.#lock.run(repository, async () => {
      const catalog = await this.catalog(repository);
      const left = [...catalog.backups, ...catalog.lost].filter(({ snapshot }) => {
        return !removed.includes(snapshot) && snapshot !== added?.snapshot;
      });
      if (added !== undefined) {
        const snapshot = this.#filePath(repository, { type: "snapshots", name: added.snapshot });
        const isNew = !catalog.backups.some((each) => each.snapshot === added.snapshot);
        if (isNew && await Deno.stat(snapshot).catch(ignoreMissing) === undefined) {
          throw cannot(`add a backup to "${repository}"`, "precondition", "its snapshot is missing");
        }
        left.push(added);
      }
      const marked = new Set([...catalog.lost.map(({ snapshot }) => snapshot), ...lost]).difference(
        new Set(healed),
      );
      left.sort((a, b) => Number(a.atMs - b.atMs));
      const reading = catalog.reading ?? firstReading();
      // If the backup repository may be damaged, schedule a check of all its files now, unless the last check
      // already found unreadable files. A file that fails to be read twice counts as damaged, so the second
      // attempt waits a day in case the fault is temporary.
      const isAllDue = isSuspect && reading.unreadable.length === 0;
      const contexts = Object.entries({
        ...catalog.contexts,
        ...added && context && { [added.context]: context },
      });
      const changed = create(BackupCatalogSchema, {
        ...catalog,
        contexts: Object.fromEntries(contexts.filter(([key]) => left.some((each) => each.context === key))),
        backups: left.filter(({ snapshot }) => !marked.has(snapshot)),
        lost: left.filter(({ snapshot }) => marked.has(snapshot)),
        reading: isAllDue ? { ...reading, readAtMs: 0n } : reading,
        prunedAtMs: prunedAtMs === undefined ? catalog.prunedAtMs : BigInt(prunedAtMs),
      });
      if (!equals(BackupCatalogSchema, catalog, changed)) await this.#save(changed);
      for (const name of removed) await this.files(repository).remove({ type: "snapshots", name });
      return changed;
    });
  }

  /** Replaces a repository's catalog with one from another node. Keeps the local verification state. */
  async replace(catalog: BackupCatalog): Promise<void> {
    await this.#lock.run(catalog.repository, async () => {
      const { reading = firstReading() } = await this.catalog(catalog.repository);
      await this.#save({ ...catalog, reading });
    });
  }

  /**
   * Checks a backup repository for damage. Files that have spare copies are repaired from those copies. The
   * other files are read and verified if their periodic check is due. Returns the repository's catalog, which
   * contains the result.
   */
  async readBack(
    repository: string,
    options: Omit<ReadBackOptions, "last" | "rewrite">,
  ): Promise<BackupCatalog> {
    const before = await this.catalog(repository);
    if (before.reading === undefined) return before;
    await this.#lock.run(repository, () => this.#reconcileSpares(repository));
    const reading = await readBack(this.files(repository), {
      ...options,
      last: before.reading,
      rewrite: async (file, content) =>
        await writeAtomically(this.#filePath(repository, file), content, {
          draft: await this.#newDraft(repository),
        }),
    });
    return await this.#lock.run(repository, async () => {
      const catalog = await this.catalog(repository);
      if (catalog.reading === undefined || equals(ReadingSchema, catalog.reading, reading)) return catalog;
      await this.#save({ ...catalog, reading });
      return { ...catalog, reading };
    });
  }

  /** Deletes a repository with all its backups, if it exists. */
  async remove(repository: string): Promise<void> {
    await this.#lock.run(repository, async () => {
      const path = this.#path(repository);
      // Delete the catalog first, so that an interrupted removal leaves no backup that looks complete.
      await removeAll(`${path}/${SPARES}`);
      await removeAll(`${path}/${CATALOG}`);
      await syncDirectory(path).catch(ignoreMissing);
      await removeAll(path);
    });
  }

  /** Returns access to the files of a repository, which need not exist yet. */
  files(repository: string): RepositoryFiles {
    const root = this.#path(repository);
    return {
      list: (type) => listFiles(root, type),
      read: (file, range) => readFile(this.#filePath(repository, file), range),
      write: (file, content, signal) => this.#write(repository, file, { content, signal }),
      remove: (file) => {
        const path = this.#filePath(repository, file);
        if (!hasSpare(file)) return removeAll(path);
        return this.#lock.run(repository, async () => {
          await removeAll(this.#sparePath(repository, basename(path)));
          await removeAll(path);
        });
      },
    };
  }

  async #save(catalog: BackupCatalog): Promise<void> {
    const content = new TextEncoder().encode(toJsonString(BackupCatalogSchema, catalog));
    await writeSpare(this.#sparePath(catalog.repository, CATALOG), content);
    await writeAtomically(`${this.#path(catalog.repository)}/${CATALOG}`, content);
  }

  async #reconcileSpares(repository: string): Promise<void> {
    const root = this.#path(repository);
    const keys = new Set(
      [...await namesIn(`${root}/keys`), ...await namesIn(`${root}/${SPARES}`)].filter(isHash),
    );
    for (const path of [CATALOG, "config", ...keys.values().map((name) => `keys/${name}`)]) {
      await reconcile(`${root}/${path}`, this.#sparePath(repository, basename(path)));
    }
  }

  /** Returns an unused temporary path in a backup repository, for a file that is still being written. */
  async #newDraft(repository: string): Promise<string> {
    const drafts = `${this.#path(repository)}/${DRAFTS}`;
    await makeDirectory(drafts, { mode: 0o700 });
    return `${drafts}/${crypto.randomUUID()}`;
  }

  #sparePath(repository: string, name: string): string {
    return `${this.#path(repository)}/${SPARES}/${name}`;
  }

  async #write(
    repository: string,
    file: FileName & { size: number },
    { content, signal }: { content: AsyncIterable<Uint8Array>; signal?: AbortSignal },
  ): Promise<void> {
    const refuse = (code: "invalid" | "exhausted", reason: string, options?: Tagged) =>
      cannot(`store "${file.type}/${file.name}" in "${repository}"`, code, reason, options);
    if (file.size > MAX_REPOSITORY_FILE_BYTES) {
      throw refuse("exhausted", `it has more than ${MAX_REPOSITORY_FILE_BYTES} bytes`);
    }
    const draft = await this.#newDraft(repository);
    await this.#reclaim?.("data", file.size);
    const { bavail, blocks, bsize } = await statfs(dirname(draft));
    if (bavail * bsize - file.size < blocks * bsize * this.#reserve) {
      throw refuse("exhausted", DISK_FULL, { tag: "backup-disk-full" });
    }
    const path = this.#filePath(repository, file);
    try {
      const { size, hash } = await writeDraft(draft, content, { maxBytes: file.size, signal });
      if (size !== file.size) throw refuse("invalid", `${size} of ${file.size} bytes arrived`);
      if (file.type !== "config" && hash !== file.name) {
        throw refuse("invalid", "its content was damaged on the way");
      }
      await makeDirectory(dirname(path), { mode: 0o700 });
      if (hasSpare(file)) {
        await this.#lock.run(repository, async () => {
          await writeSpare(this.#sparePath(repository, basename(path)), await Deno.readFile(draft));
          await Deno.rename(draft, path);
        });
      } else await Deno.rename(draft, path);
      await syncDirectory(dirname(path));
    } finally {
      await removeAll(draft);
    }
  }

  #path(repository: string): string {
    volumeOf(repository);
    return `${this.dir}/${repository}`;
  }

  /** Returns the path of a file. Throws `invalid` for an invalid name, which prevents path traversal by other nodes. */
  #filePath(repository: string, file: FileName): string {
    const root = this.#path(repository);
    const { type, name } = parseFileName(file);
    if (type === "config") return `${root}/config`;
    return type === "data" ? `${root}/data/${name.slice(0, 2)}/${name}` : `${root}/${type}/${name}`;
  }
}

/**
 * Mirrors another node's repository into the store. The catalog is replaced only after all files are copied, so it never lists an
 * incomplete backup.
 */
export async function mirrorRepository(
  store: RepositoryStore,
  { catalog, files, onProgress }: { catalog: BackupCatalog; files: RepositoryFiles; onProgress?: OnProgress },
  signal: AbortSignal,
): Promise<void> {
  const { repository } = catalog;
  const own = store.files(repository);
  const isPruned = catalog.prunedAtMs !== (await store.catalog(repository)).prunedAtMs;
  // Keep the local data files that the source node's repository lacks, unless that repository was pruned.
  // Without a prune, the source node may have lost those files, and will need this node's copies for a
  // repair.
  const isNeeded = ({ type, name }: FileName) =>
    type === "data"
      ? !isPruned
      : [...catalog.backups, ...catalog.lost].some(({ snapshot }) => snapshot === name);
  const extra: FileName[] = [];
  let doneBytes = 0;
  for (const type of FILE_TYPES.filter((each) => each !== "locks")) {
    const wanted = new Map<string, number>();
    for await (const { name, size } of files.list(type, signal)) wanted.set(name, size);
    for await (const { name, size } of own.list(type)) {
      // Skip a file that already exists locally with the same name and size, because restic names files after
      // the hash of their content. Always copy the file `config`, whose name and size stay the same when its
      // content changes.
      if (type !== "config" && wanted.get(name) === size) wanted.delete(name);
      else if (!wanted.has(name) && !isNeeded({ type, name })) extra.push({ type, name });
    }
    const totalBytes = wanted.values().reduce((sum, size) => sum + size, doneBytes);
    for (const [name, size] of wanted) {
      await own.write({ type, name, size }, files.read({ type, name }, { offset: 0 }, signal), signal);
      onProgress?.({ doneBytes: doneBytes += size, totalBytes });
    }
  }
  await store.replace(catalog);
  for (const file of extra.reverse()) await own.remove(file);
}

/** Reports whether a write to this or another node's repositories failed for lack of disk space, and not because of another limit. */
export function isDiskFull(error: unknown): boolean {
  return error instanceof RuntimeError && error.code === "exhausted" && tagOf(error) === "backup-disk-full";
}

function hasSpare({ type }: FileName): boolean {
  return type === "config" || type === "keys";
}

function firstReading() {
  return create(ReadingSchema, { readAtMs: BigInt(Date.now()) });
}

async function writeDraft(
  path: string,
  content: AsyncIterable<Uint8Array>,
  { maxBytes, signal }: { maxBytes: number; signal?: AbortSignal },
): Promise<{ size: number; hash: string }> {
  using file = await Deno.open(path, { write: true, createNew: true, mode: 0o600 });
  const hash = createHash("sha256");
  let size = 0;
  for await (const chunk of content) {
    signal?.throwIfAborted();
    size += chunk.length;
    if (size > maxBytes) break;
    hash.update(chunk);
    for (let at = 0; at < chunk.length;) at += await file.write(chunk.subarray(at));
  }
  await file.sync();
  return { size, hash: hash.digest("hex") };
}

async function* listFiles(root: string, type: FileType): AsyncGenerator<FileName & { size: number }> {
  const stat = (path: string) => Deno.stat(path).catch(ignoreMissing);
  if (type === "config") {
    const config = await stat(`${root}/config`);
    if (config !== undefined) yield { type, name: "", size: config.size };
    return;
  }
  const dirs = type === "data" ? (await namesIn(`${root}/data`)).map((name) => `data/${name}`) : [type];
  for (const dir of dirs) {
    for (const name of await namesIn(`${root}/${dir}`)) {
      const info = await stat(`${root}/${dir}/${name}`);
      if (info !== undefined) yield { type, name, size: info.size };
    }
  }
}

async function* readFile(path: string, { offset, length = Infinity }: ByteRange): AsyncGenerator<Uint8Array> {
  const file = await Deno.open(path).catch(ignoreMissing);
  if (file === undefined) throw cannot(`read "${path}"`, "not-found", "it does not exist");
  using _open = file;
  await file.seek(offset, Deno.SeekMode.Start);
  for (let left = length; left > 0;) {
    const chunk = new Uint8Array(Math.min(CHUNK_BYTES, left));
    const count = await file.read(chunk);
    if (count === null) return;
    left -= count;
    yield chunk.subarray(0, count);
  }
}

async function namesIn(dir: string): Promise<string[]> {
  try {
    return (await Array.fromAsync(Deno.readDir(dir), ({ name }) => name)).sort();
  } catch (error) {
    return ignoreMissing(error) ?? [];
  }
}
