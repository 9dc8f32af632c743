import { createHash } from "node:crypto";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import {
  WriteAction,
  WriteContentRequestSchema,
  type WriteContentResponse,
} from "../../proto/gen/containerd/services/content/v1/content_pb.ts";
import { type ContainerdClient, inLease, NO_TIMEOUT } from "../containerd/client.ts";
import { ignoreNotFound, isNotFound } from "../containerd/errors.ts";
import { cannot, RuntimeError } from "../lib/errors.ts";
import { ignoreMissing } from "../lib/files.ts";
import { inBlocks } from "./blocks.ts";
import { acceptsFiles, blobPath, contentRoot, ingestPath, keepIfIntact } from "./content_files.ts";
import { type BlobSource, IngestFile } from "./ingest_file.ts";
import type { Wait } from "./retry.ts";
import { tagOf } from "../lib/error_tags.ts";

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

export interface IngestOptions extends BlobSource {
  client: ContainerdClient;
  leaseId: string;
  /**
   * Key that identifies this upload of a blob (an "ingest") in containerd. containerd permits only one writer
   * per key at a time. Callers must not use a key concurrently either, because large blobs bypass that lock.
   */
  ref: string;
  /** Expected digest, which is verified before the commit; absent if it is not known in advance. */
  digest?: string;
  labels?: Record<string, string>;
  signal?: AbortSignal;
  wait: Wait;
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
  throw cannot(`repair content "${digest}"`, "failed", `the received data has digest ${written.digest}`);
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
  const { client, signal } = options;
  const hash = createHash("sha256");
  let digest: string | undefined;
  const streamedDigest = () => `sha256:${hash.copy().digest("hex")}`;
  const source = async function* (offset: number) {
    for await (const chunk of options.source(offset)) {
      hash.update(chunk);
      yield chunk;
    }
    // Remove a damaged file of this blob now, because the commit that follows would not replace an existing
    // file.
    await keepIfIntact(client, streamedDigest(), signal);
  };
  try {
    using file = await writeFile(options);
    if (file === undefined) return await writeAndCommit({ ...options, source });
    digest = await file.digest(signal);
    if (await acceptsFiles(client)) return await commitVerified(file, { ...options, digest });
    await keepIfIntact(client, digest, signal);
    return await writeAndCommit(options);
  } catch (error) {
    await abandon(client, options.ref, error);
    if (!(error instanceof RuntimeError) || error.code !== "already-exists") throw error;
    return await ingestKnown({ ...options, digest: digest ?? streamedDigest() });
  }
}

async function ingestOnce(
  options: IngestOptions & { digest: string },
): Promise<{ digest: string; existed: boolean }> {
  const { client, digest, signal } = options;
  using file = await writeFile(options);
  const isVerified = file !== undefined && await acceptsFiles(client) && await file.digest(signal) === digest;
  return await (isVerified ? commitVerified(file, options) : writeAndCommit(options));
}

/**
 * Writes a large blob directly to the temporary file of containerd's ingest. This takes only a third of the CPU time of writes
 * through containerd's API. containerd can resume the ingest from this file, as after an interruption.
 *
 * Returns the file if this call has completed it. Does nothing if the file is not accessible.
 */
async function writeFile(options: IngestOptions): Promise<IngestFile | undefined> {
  const { client, ref, size, digest = "" } = options;
  if (size < MIN_FILE_BYTES) return undefined;
  using session = new WriteSession(options);
  await session.ask({ action: WriteAction.STAT, ref, total: BigInt(size), expected: digest });
  await session.end();
  const path = await ingestPath(client, ref);
  if (path === undefined) return undefined;
  using stack = new DisposableStack();
  // The file is missing if an interrupted commit has moved it into the store.
  const file = stack.use(await IngestFile.open(path, digest || ref).catch(ignoreMissing));
  if (!await file?.complete(options)) return undefined;
  stack.move();
  return file;
}

/**
 * Commits an ingest's file whose digest this process has calculated, without containerd hashing it again. containerd registers a
 * blob without reading it if its store has the file already, as for a blob of another namespace.
 *
 * If containerd does not share content between namespaces, or has collected the file before the registration, it gets the data
 * from the open file.
 */
async function commitVerified(
  file: IngestFile,
  options: IngestOptions & { digest: string },
): Promise<{ digest: string; existed: boolean }> {
  const { client, ref, digest, signal } = options;
  if (!await keepIfIntact(client, digest, signal)) {
    await file.moveTo(blobPath((await contentRoot(client))!, digest));
  }
  // The rest cannot be canceled, because only the registration makes containerd delete the file along with the lease.
  await ignoreNotFound(client.content.abort({ ref }));
  const source = (offset: number) => file.data(offset);
  return await writeAndCommit({ ...options, source, signal: undefined, onOffset: undefined });
}

/** Sends the part of a blob that containerd lacks through its API, and commits the blob. */
async function writeAndCommit(options: IngestOptions): Promise<{ digest: string; existed: boolean }> {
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
      const reason = `containerd is at offset ${answer.offset}, not ${offset}`;
      throw cannot(`store content "${digest || ref}"`, "failed", reason);
    }
    options.onOffset?.(offset);
  };
  if (offset < size) {
    for await (const data of inBlocks(options.source(offset), size)) await write(data);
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
    const reason = `${size} bytes were received, but the digest or size does not match`;
    throw cannot(`store content "${digest || ref}"`, "failed", reason, { cause: error });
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
    if (done) throw cannot("store content", "unavailable", "containerd closed the stream");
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
    throw cannot(`read content "${digest}"`, "invalid", `it is larger than ${options.maxBytes} bytes`);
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
    throw cannot(`read content "${digest}"`, "failed", `${offset} of ${size} bytes were received`);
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
 * Reports whether a write failed because another client is writing the same blob. Checks containerd's message, because containerd
 * has no specific error code for this.
 */
function isLocked(error: unknown): boolean {
  if (tagOf(error) === "blob-locked") return true;
  for (let e = error; e instanceof Error; e = e.cause) if (/\blocked\b/.test(e.message)) return true;
  return false;
}
