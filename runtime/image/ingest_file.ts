import { dirname } from "node:path";
import { cannot, reasonOf } from "../lib/errors.ts";
import { exists } from "../lib/files.ts";
import { writeAll } from "../lib/streams.ts";
import { fileBlocks, inBlocks } from "./blocks.ts";
import { digestOfFile } from "./content_files.ts";

/** The data of a blob for {@linkcode IngestFile.complete}. */
export interface BlobSource {
  /** Expected size of the blob, in bytes. */
  size: number;
  /** Returns the data from `offset` on, so that an interrupted ingest can be resumed. It may reuse the memory of its chunks. */
  source: (offset: number) => AsyncIterable<Uint8Array>;
  /** Called with the number of bytes that are stored. */
  onOffset?: (offset: number) => void;
}

/** The temporary file of an ingest (unfinished upload) in containerd's content store. Disposal closes and unlocks it. */
export class IngestFile implements Disposable {
  readonly #file: Deno.FsFile;
  readonly #path: string;
  readonly #name: string;

  private constructor(file: Deno.FsFile, { path, name }: { path: string; name: string }) {
    this.#file = file;
    this.#path = path;
    this.#name = name;
  }

  /** `name` identifies the blob in errors. */
  static async open(path: string, name: string): Promise<IngestFile> {
    return new IngestFile(await Deno.open(path, { read: true, write: true }), { path, name });
  }

  /**
   * Locks the file, and appends the data that it lacks. Returns whether this has brought the file to the expected size. Throws
   * `unavailable` if another pull of the same blob has the lock.
   */
  async complete({ size, source, onOffset }: BlobSource): Promise<boolean> {
    if (!this.#file.tryLockSync(true)) {
      const action = `store content "${this.#name}"`;
      throw cannot(action, "unavailable", "its file is locked", { tag: "blob-locked" });
    }
    let offset = this.#file.seekSync(0, Deno.SeekMode.End);
    // If another pull has already committed the blob, the file is renamed, and must not be written to.
    if (offset >= size || !await exists(this.#path)) return false;
    onOffset?.(offset);
    await using flush = size > FLUSH_BYTES ? new BackgroundFlush(await Deno.open(this.#path)) : undefined;
    for await (const block of inBlocks(source(offset), size)) {
      await writeAll(this.#file, block).catch(this.#notStored);
      offset += block.length;
      onOffset?.(offset);
      flush?.written(block.length);
    }
    await flush?.finish().catch(this.#notStored);
    return offset === size;
  }

  /** Reads the whole file, and returns its SHA-256 digest. */
  digest(signal?: AbortSignal): Promise<string> {
    return digestOfFile(this.#file, { algorithm: "sha256", signal });
  }

  /** Yields the data from `offset` on, also after the file was moved or deleted. */
  data(offset: number): AsyncIterable<Uint8Array> {
    return fileBlocks(this.#file, offset);
  }

  /** Syncs the file, gives it a blob's path, and makes it read-only, as containerd does when it commits an ingest. */
  async moveTo(target: string): Promise<void> {
    try {
      await this.#file.sync();
      const { mode } = this.#file.statSync();
      await Deno.mkdir(dirname(target), { recursive: true, mode: 0o755 });
      await Deno.chmod(this.#path, mode! & 0o444);
      await Deno.rename(this.#path, target);
    } catch (cause) {
      this.#notStored(cause);
    }
  }

  [Symbol.dispose](): void {
    this.#file.close();
  }

  readonly #notStored = (cause: unknown): never => {
    const code = /os error 28/.test(`${cause}`) ? "exhausted" : "failed";
    throw cannot(`store content "${this.#name}"`, code, reasonOf(cause), { cause });
  };
}

/** Number of bytes to write before the next background flush starts. */
const FLUSH_BYTES = 8 << 20;

/**
 * Flushes a file's data to the disk in the background, while more data arrives. Otherwise the commit of the blob would flush
 * all data, which would delay the pull. Disposal waits for a pending flush and closes the file.
 */
class BackgroundFlush implements AsyncDisposable {
  readonly #file: Deno.FsFile;
  #bytes = 0;
  #flushing?: Promise<void>;
  #failure: unknown;

  /**
   * `file` is the handle used for flushing. It must differ from the handle that writes the data, because
   * operations on the same handle wait for each other.
   */
  constructor(file: Deno.FsFile) {
    this.#file = file;
  }

  written(bytes: number): void {
    this.#bytes += bytes;
    if (this.#bytes < FLUSH_BYTES || this.#flushing !== undefined) return;
    this.#bytes = 0;
    this.#flushing = this.#file.syncData().catch((error) => {
      this.#failure ??= error;
    }).finally(() => this.#flushing = undefined);
  }

  /**
   * Waits for a pending flush. Throws if any flush has failed. The kernel reports such an error only once, so the commit would not
   * notice it.
   */
  async finish(): Promise<void> {
    await this.#flushing;
    if (this.#failure !== undefined) throw this.#failure;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#flushing;
    this.#file.close();
  }
}
