import type { ContainerdClient } from "../containerd/client.ts";
import { isNotFound } from "../containerd/errors.ts";
import { untilAborted } from "../lib/async.ts";
import { CHUNK_BYTES } from "../lib/chunks.ts";
import { cannot, type RuntimeError } from "../lib/errors.ts";
import { ignoreMissing } from "../lib/files.ts";
import { ingestKey } from "./content.ts";
import { blobPath, contentRoot, ingestPath } from "./content_files.ts";
import type { Descriptor } from "./manifest.ts";
import { recordsOfVersion } from "./records.ts";

/** An open blob. Disposal closes it. */
export interface OpenBlob extends Disposable {
  /** Size of the blob in bytes; absent for an unfinished download. */
  sizeBytes?: number;
  /** Yields the data from the offset that was passed to {@linkcode LocalBlobs.open}. Ends early if the blob's download fails. */
  data(): AsyncIterable<Uint8Array>;
}

/**
 * Blobs that this node can send to other nodes: all blobs in its containerd namespace, including unfinished downloads.
 *
 * Reads the blobs from containerd's files instead of its API. This takes a fraction of the CPU time, and garbage collection cannot
 * interrupt a transfer. If the files are not accessible, no blobs are available.
 */
export class LocalBlobs {
  readonly #client: ContainerdClient;
  readonly #downloads: Downloads;

  constructor(client: ContainerdClient, downloads: Downloads) {
    this.#client = client;
    this.#downloads = downloads;
  }

  /** Returns the subset of the digests whose blobs are complete on this node. */
  async present(digests: readonly string[], signal?: AbortSignal): Promise<string[]> {
    if (digests.length === 0) return [];
    const filters = digests.map((digest) => `digest==${JSON.stringify(digest)}`);
    const present: string[] = [];
    for await (const { info } of this.#client.content.list({ filters }, { signal })) {
      for (const { digest, size } of info) {
        const file = await Deno.stat(await this.#path(digest)).catch(() => undefined);
        if (file?.size === Number(size)) present.push(digest);
      }
    }
    return present;
  }

  /**
   * Opens a blob, even if its download is still in progress. If the download is planned, waits for it to start. Throws `not-found`
   * if the blob is not on this node and no download is planned. With `repository`, the blob must be the index or manifest of an image
   * that this node has in that repository.
   */
  async open(
    digest: string,
    options: { offset: number; repository?: string; signal?: AbortSignal },
  ): Promise<OpenBlob> {
    const { offset, repository, signal } = options;
    if (repository !== undefined) {
      const records = await recordsOfVersion(this.#client, { repository, digest, signal });
      if (records.length === 0) throw notHere(digest);
    }
    for (;;) {
      const download = this.#downloads.get(digest);
      const change = download?.change;
      const whole = await this.#openWhole(digest, signal);
      if (whole !== undefined) {
        const sizeBytes = (await whole.stat()).size;
        return { sizeBytes, data: () => read(whole, offset), [Symbol.dispose]: () => whole.close() };
      }
      if (download === undefined) throw notHere(digest);
      const part = download.storedBytes === undefined ? undefined : await this.#openPart(digest);
      if (part !== undefined) {
        return { data: () => follow(part, download, options), [Symbol.dispose]: () => part.close() };
      }
      await untilAborted(change!, signal);
    }
  }

  async #openWhole(digest: string, signal?: AbortSignal): Promise<Deno.FsFile | undefined> {
    try {
      // Throws `not-found` if the blob is not in this containerd namespace. Its file may exist nevertheless, because all namespaces
      // share the directory.
      await this.#client.content.info({ digest }, { signal });
      return await Deno.open(await this.#path(digest));
    } catch (error) {
      if (isNotFound(error) || error instanceof Deno.errors.NotFound) return undefined;
      throw error;
    }
  }

  /** Opens the file of an unfinished download. The open file stays valid when containerd renames it. */
  async #openPart(digest: string): Promise<Deno.FsFile | undefined> {
    const path = await ingestPath(this.#client, ingestKey(digest));
    return path === undefined ? undefined : await Deno.open(path).catch(ignoreMissing);
  }

  async #path(digest: string): Promise<string> {
    const root = await contentRoot(this.#client);
    if (root === undefined) {
      throw new Deno.errors.NotFound("the agent cannot access containerd's content directory");
    }
    return blobPath(root, digest);
  }
}

async function* read(file: Deno.FsFile, offset: number): AsyncIterable<Uint8Array> {
  await file.seek(offset, Deno.SeekMode.Start);
  for (;;) {
    const buffer = new Uint8Array(CHUNK_BYTES);
    const count = await file.read(buffer);
    if (count === null) return;
    yield buffer.subarray(0, count);
  }
}

/**
 * Streams an unfinished download from `offset` on while its data is written to the disk. Ends when the download is complete or has
 * failed.
 */
async function* follow(
  file: Deno.FsFile,
  download: Download,
  { offset, signal }: { offset: number; signal?: AbortSignal },
): AsyncIterable<Uint8Array> {
  await file.seek(offset, Deno.SeekMode.Start);
  let position = offset;
  while (position < download.sizeBytes) {
    const { change, hasEnded, storedBytes = 0 } = download;
    while (position < storedBytes) {
      const buffer = new Uint8Array(Math.min(CHUNK_BYTES, storedBytes - position));
      const count = await file.read(buffer);
      if (count === null) return;
      position += count;
      yield buffer.subarray(0, count);
    }
    if (hasEnded) return;
    await untilAborted(change, signal);
  }
}

function notHere(digest: string): RuntimeError {
  return cannot(`read blob "${digest}"`, "not-found", "it is not on this node");
}

/** Planned or running download of a blob to this node. */
export interface Download {
  readonly sizeBytes: number;
  /** Number of bytes already in containerd's content store; undefined before the download starts. */
  readonly storedBytes: number | undefined;
  /** Whether the download has ended, successfully or not. */
  readonly hasEnded: boolean;
  /** Resolves when `storedBytes` or `hasEnded` changes. */
  readonly change: Promise<void>;
}

class MutableDownload implements Download {
  storedBytes: number | undefined;
  hasEnded = false;
  /** Number of image pulls in progress that need the blob. */
  pulls = 0;
  #change = Promise.withResolvers<void>();

  constructor(readonly sizeBytes: number) {}

  get change(): Promise<void> {
    return this.#change.promise;
  }

  changed(): void {
    this.#change.resolve();
    this.#change = Promise.withResolvers();
  }
}

/** Tracks the download progress of blobs, so that this node can send them to other nodes while it still receives them. */
export class Downloads {
  readonly #blobs = new Map<string, MutableDownload>();

  /** Records that an image pull is going to download these blobs. Disposing of the result withdraws them. */
  plan(blobs: Iterable<Pick<Descriptor, "digest" | "size">>): Disposable {
    const planned = new Map(Array.from(blobs, ({ digest, size }) => [digest, size]));
    for (const [digest, size] of planned) {
      this.#blobs.getOrInsertComputed(digest, () => new MutableDownload(size)).pulls++;
    }
    return {
      [Symbol.dispose]: () => {
        for (const digest of planned.keys()) {
          const download = this.#blobs.get(digest)!;
          if (--download.pulls > 0) continue;
          this.#blobs.delete(digest);
          end(download);
        }
        planned.clear();
      },
    };
  }

  /** Records the number of stored bytes of a blob. A lower value than before means that the download has restarted. */
  stored(digest: string, bytes: number): void {
    const download = this.#blobs.get(digest);
    if (download === undefined) return;
    if (bytes >= (download.storedBytes ?? 0)) {
      download.storedBytes = bytes;
      return download.changed();
    }
    const next = new MutableDownload(download.sizeBytes);
    next.pulls = download.pulls;
    next.storedBytes = bytes;
    this.#blobs.set(digest, next);
    end(download);
  }

  get(digest: string): Download | undefined {
    return this.#blobs.get(digest);
  }
}

function end(download: MutableDownload): void {
  download.hasEnded = true;
  download.changed();
}
