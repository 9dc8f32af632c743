import { createHash } from "node:crypto";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import {
  WriteAction,
  WriteContentRequestSchema,
  type WriteContentResponse,
} from "../../proto/gen/containerd/services/content/v1/content_pb.ts";
import { type ContainerdClient, inLease, NO_TIMEOUT } from "../containerd/client.ts";
import { ignoreNotFound, isNotFound } from "../containerd/errors.ts";
import { reasonOf, RuntimeError } from "../lib/errors.ts";
import { exists } from "../lib/files.ts";
import { ingestFile, keepIfIntact } from "./content_files.ts";
import type { Wait } from "./retry.ts";

/**
 * Size of each write to containerd's content store, in bytes. containerd accepts messages of up to 16 MiB.
 */
const WRITE_BYTES = 1 << 20;
/**
 * Minimum size in bytes for writing a blob directly to containerd's ingest file. Smaller blobs are written through containerd's
 * API.
 */
const MIN_FILE_BYTES = 1 << 20;
/** Delay between retries while another client writes the same blob, in milliseconds. */
const LOCKED_RETRY_MS = 500;
/** Maximum number of retries while another client writes the same blob. */
const MAX_LOCKED_RETRIES = 600;

/** Returns the key of the containerd ingest (unfinished upload) for a blob with this digest. */
export function ingestKey(digest: string): string {
  return `hypercore-${digest}`;
}

export interface IngestOptions {
  client: ContainerdClient;
  leaseId: string;
  /**
   * Key that identifies this upload of a blob (an "ingest") in containerd. containerd permits only one writer
   * per key at a time.
   */
  ref: string;
  /** Expected size of the blob, in bytes. */
  size: number;
  /** Expected digest, verified by containerd; absent if it is not known in advance. */
  digest?: string;
  labels?: Record<string, string>;
  signal?: AbortSignal;
  wait: Wait;
  /** Returns the data from `offset` on, so that an interrupted ingest can be resumed. */
  source: (offset: number) => AsyncIterable<Uint8Array>;
  /** Called with the number of bytes that containerd has received. */
  onOffset?: (offset: number) => void;
}

/**
 * Streams a blob into containerd's content store under a lease and commits it. Each write waits for the response to the previous
 * one. If the blob already exists, only adds it to the lease and adds the labels, unless its file is damaged or missing. A failure
 * aborts the ingest and deletes its data.
 *
 * Returns the digest and whether the blob existed. Throws `failed` if the received size or digest differs from the expected one.
 */
export async function ingest(options: IngestOptions): Promise<{ digest: string; existed: boolean }> {
  const { client, digest, signal } = options;
  if (digest === undefined) return await ingestUnknown(options);
  const result = await ingestKnown({ ...options, digest });
  if (!result.existed || await keepIfIntact(client, digest, signal)) return result;
  // The blob is registered in containerd, but its file is damaged or missing. To replace the file, write the
  // blob without declaring its digest. If the digest is declared, containerd rejects the write because the
  // blob is already registered.
  const written = await ingestUnknown({
    ...options,
    digest: undefined,
    ref: `${options.ref}-${crypto.randomUUID()}`,
  });
  if (written.digest === digest) return { digest, existed: false };
  throw new RuntimeError(
    "failed",
    `Cannot repair content "${digest}": the received data has digest ${written.digest}`,
  );
}

async function ingestKnown(
  options: IngestOptions & { digest: string },
): Promise<{ digest: string; existed: boolean }> {
  for (let retries = 0;; retries++) {
    try {
      return await ingestOnce(options);
    } catch (error) {
      if (error instanceof RuntimeError && error.code === "already-exists") {
        await addLabels(options.client, options.digest, { labels: options.labels, signal: options.signal });
        return { digest: options.digest, existed: true };
      }
      if (isLocked(error) && retries < MAX_LOCKED_RETRIES) {
        await options.wait(LOCKED_RETRY_MS, options.signal);
        continue;
      }
      // Discard the unfinished write, unless the blob is locked. In that case the write belongs to another
      // containerd client.
      if (!isLocked(error)) await abandon(options.client, options.ref, error);
      throw error;
    }
  }
}

/**
 * Writes a blob whose digest is not known in advance to containerd's content store. If the blob already
 * exists, adds it to the containerd lease that protects it from garbage collection, and replaces the blob's
 * file if that is damaged.
 */
async function ingestUnknown(options: IngestOptions): Promise<{ digest: string; existed: boolean }> {
  const hash = createHash("sha256");
  const digest = () => `sha256:${hash.copy().digest("hex")}`;
  const source = async function* (offset: number) {
    for await (const chunk of options.source(offset)) {
      hash.update(chunk);
      yield chunk;
    }
    // Remove a damaged file of this blob now, because the commit that follows would not replace an existing
    // file.
    await keepIfIntact(options.client, digest(), options.signal);
  };
  try {
    return await ingestOnce({ ...options, source });
  } catch (error) {
    await abandon(options.client, options.ref, error);
    if (!(error instanceof RuntimeError) || error.code !== "already-exists") throw error;
    return await ingestKnown({ ...options, digest: digest() });
  }
}

/**
 * Writes a large blob directly to the temporary file of containerd's ingest. This takes only a third of the CPU time of writes
 * through containerd's API. containerd then resumes the ingest from this file, as after an interruption. Does nothing if the file
 * is not accessible.
 */
async function writeFile(options: IngestOptions): Promise<void> {
  const { client, ref, size, digest = "" } = options;
  if (size < MIN_FILE_BYTES) return;
  using session = new WriteSession(options);
  await session.ask({ action: WriteAction.STAT, ref, total: BigInt(size), expected: digest });
  await session.end();
  const path = await ingestFile(client, ref);
  if (path === undefined) return;
  using file = await Deno.open(path, { write: true });
  // Lock the file against other pulls of the same blob. If one of them has already committed the blob,
  // containerd has renamed the file, and the check below keeps this pull from writing to it.
  if (!await file.tryLock(true)) {
    throw new RuntimeError("unavailable", `Cannot store content "${digest || ref}": its file is locked`);
  }
  let offset = await file.seek(0, Deno.SeekMode.End);
  if (offset >= size || !await exists(path)) return;
  options.onOffset?.(offset);
  const write = async (data: Uint8Array) => {
    for (let at = 0; at < data.length;) at += await file.write(data.subarray(at)).catch(notStored);
    offset += data.length;
    options.onOffset?.(offset);
  };
  const notStored = (cause: unknown): never => {
    const code = /os error 28/.test(`${cause}`) ? "exhausted" : "failed";
    throw new RuntimeError(code, `Cannot store content "${digest || ref}": ${reasonOf(cause)}`, { cause });
  };
  await using flush = new BackgroundFlush(await Deno.open(path));
  const buffer = new WriteBuffer(WRITE_BYTES);
  for await (const chunk of options.source(offset)) {
    for (const full of buffer.push(chunk)) {
      await write(full);
      flush.written(full.length);
    }
  }
  await write(buffer.take());
  await flush.finish().catch(notStored);
}

async function ingestOnce(options: IngestOptions): Promise<{ digest: string; existed: boolean }> {
  await writeFile(options);
  const { ref, size, digest = "", labels = {} } = options;
  const total = BigInt(size);
  using session = new WriteSession(options);
  const stat = await session.ask({ action: WriteAction.STAT, ref, total, expected: digest });
  let offset = Number(stat.offset);
  options.onOffset?.(offset);
  const write = async (data: Uint8Array) => {
    const answer = await session.ask({
      action: WriteAction.WRITE,
      ref,
      total,
      expected: digest,
      offset: BigInt(offset),
      data,
    });
    offset += data.length;
    if (Number(answer.offset) !== offset) {
      throw new RuntimeError(
        "failed",
        `Cannot store content "${digest || ref}": containerd is at offset ${answer.offset}, not ${offset}`,
      );
    }
    options.onOffset?.(offset);
  };
  if (offset < size) {
    const buffer = new WriteBuffer(WRITE_BYTES);
    for await (const chunk of options.source(offset)) {
      for (const full of buffer.push(chunk)) await write(full);
    }
    const rest = buffer.take();
    if (rest.length > 0) await write(rest);
  }
  try {
    const commit = await session.ask({
      action: WriteAction.COMMIT,
      ref,
      total,
      expected: digest,
      offset: BigInt(offset),
      labels,
    });
    await session.end();
    return { digest: commit.digest || digest, existed: false };
  } catch (error) {
    if (!(error instanceof RuntimeError) || error.code !== "precondition") throw error;
    throw new RuntimeError(
      "failed",
      `Cannot store content "${
        digest || ref
      }": ${size} bytes were received, but the digest or size does not match`,
      {
        cause: error,
      },
    );
  }
}

/** Combines small chunks into larger writes. The returned bytes are valid until the next `push`. */
class WriteBuffer {
  readonly #buffer: Uint8Array;
  #length = 0;

  constructor(size: number) {
    this.#buffer = new Uint8Array(size);
  }

  *push(chunk: Uint8Array): Iterable<Uint8Array> {
    let rest = chunk;
    while (rest.length > 0) {
      const part = rest.subarray(0, this.#buffer.length - this.#length);
      this.#buffer.set(part, this.#length);
      this.#length += part.length;
      rest = rest.subarray(part.length);
      if (this.#length === this.#buffer.length) yield this.take();
    }
  }

  take(): Uint8Array {
    const full = this.#buffer.subarray(0, this.#length);
    this.#length = 0;
    return full;
  }
}

/** One call of containerd's bidirectional streaming method `Content.Write`, with at most one request in flight. */
class WriteSession implements Disposable {
  readonly #abort = new AbortController();
  readonly #answers: AsyncIterator<WriteContentResponse>;
  #next = Promise.withResolvers<MessageInitShape<typeof WriteContentRequestSchema> | undefined>();

  constructor(options: { client: ContainerdClient; leaseId: string; signal?: AbortSignal }) {
    const signal = options.signal
      ? AbortSignal.any([options.signal, this.#abort.signal])
      : this.#abort.signal;
    this.#answers = options.client.content.write(this.#requests(), {
      ...inLease(options.leaseId),
      signal,
      timeoutMs: NO_TIMEOUT,
    })[Symbol.asyncIterator]();
  }

  async ask(request: MessageInitShape<typeof WriteContentRequestSchema>): Promise<WriteContentResponse> {
    this.#next.resolve(request);
    const { value, done } = await this.#answers.next();
    if (done) throw new RuntimeError("unavailable", "Cannot store content: containerd closed the stream");
    return value;
  }

  /**
   * Ends the stream that writes a blob, and discards the remaining responses. containerd 1.6 responds twice
   * to a commit.
   */
  async end(): Promise<void> {
    this.#next.resolve(undefined);
    while (!(await this.#answers.next()).done);
  }

  async *#requests() {
    for (;;) {
      const request = await this.#next.promise;
      if (request === undefined) return;
      this.#next = Promise.withResolvers();
      yield create(WriteContentRequestSchema, request);
    }
  }

  [Symbol.dispose](): void {
    this.#next.resolve(undefined);
    this.#abort.abort();
  }
}

/** Reads a small blob from containerd's content store. Throws `not-found`, or `invalid` if it is larger than `maxBytes`. */
export async function readContent(
  client: ContainerdClient,
  digest: string,
  options: { maxBytes: number; signal?: AbortSignal },
): Promise<Uint8Array> {
  const { info } = await client.content.info({ digest }, { signal: options.signal });
  const size = Number(info?.size ?? 0);
  if (size > options.maxBytes) {
    throw new RuntimeError(
      "invalid",
      `Cannot read content "${digest}": it is larger than ${options.maxBytes} bytes`,
    );
  }
  const bytes = new Uint8Array(size);
  let offset = 0;
  for await (
    const { data } of client.content.read({ digest, offset: 0n, size: 0n }, { signal: options.signal })
  ) {
    bytes.set(data.subarray(0, size - offset), offset);
    offset += data.length;
  }
  if (offset !== size) {
    throw new RuntimeError(
      "failed",
      `Cannot read content "${digest}": ${offset} of ${size} bytes were received`,
    );
  }
  return bytes;
}

/** Reports whether a blob exists in the client's containerd namespace. */
export async function hasContent(
  client: ContainerdClient,
  digest: string,
  signal?: AbortSignal,
): Promise<boolean> {
  return await ignoreNotFound(client.content.info({ digest }, { signal })) !== undefined;
}

/** Adds labels to a blob; its other labels are kept. */
export async function addLabels(
  client: ContainerdClient,
  digest: string,
  options: { labels?: Record<string, string>; signal?: AbortSignal },
): Promise<void> {
  const { labels = {}, signal } = options;
  const paths = Object.keys(labels).map((key) => `labels.${key}`);
  if (paths.length === 0) return;
  await client.content.update({ info: { digest, labels }, updateMask: { paths } }, { signal });
}

async function abandon(client: ContainerdClient, ref: string, because: unknown): Promise<void> {
  try {
    await client.content.abort({ ref });
  } catch (error) {
    if (isNotFound(error)) return;
    // Ignore a failure to abort the ingest (the unfinished upload). The caller throws the error that caused
    // the abort, which is more helpful, and containerd deletes the ingest together with its lease anyway.
    if (error instanceof RuntimeError && because instanceof Error) return;
    throw error;
  }
}

/**
 * Reports whether a write failed because another client is writing the same blob. Checks the error's message, because containerd
 * has no specific error code for this.
 */
function isLocked(error: unknown): boolean {
  for (let e = error; e instanceof Error; e = e.cause) if (/\blocked\b/.test(e.message)) return true;
  return false;
}

/** Number of bytes to write before the next background flush starts. */
const FLUSH_BYTES = 8 << 20;

/**
 * Flushes a file's data to the disk in the background, while more data arrives. Otherwise containerd would flush all data when it
 * commits the blob, which would delay the pull. Disposal waits for a pending flush and closes the file.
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
   * Waits for a pending flush. Throws if any flush has failed. The kernel reports such an error only once, so containerd would not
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
