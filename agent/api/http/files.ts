/** HTTP `GET` and `PUT` of a single file inside a workload. The HTTP body is the file's raw content. */

import { MAX_FILE_BYTES } from "../../../runtime/contract/file_access.ts";
import { SpentBuffers } from "../../../runtime/deno/spent_buffers.ts";
import { AbortScope } from "../../../runtime/lib/async.ts";
import { cannot, isDiskFull, RuntimeError, type RuntimeErrorCode } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { mapError } from "../../../runtime/lib/streams.ts";
import type { FileCall, SingleFiles } from "../../calls/single_files.ts";
import { HttpError } from "./http_error.ts";

/**
 * Maximum time that an upload waits for the client's next bytes, in milliseconds, before failing with 408. A
 * client whose machine has died does not close the connection, and would otherwise occupy one of the node's
 * file transfer slots even after the workload is removed.
 */
export const MAX_UPLOAD_PAUSE_MS = 60_000;

/**
 * Headers that keep browsers from rendering a downloaded file. The content comes from a workload, and must
 * not run on the same origin as the dashboard.
 */
export const FILE_HEADERS = {
  "content-type": "application/octet-stream",
  "content-disposition": "attachment",
  "x-content-type-options": "nosniff",
  "cache-control": "no-store",
};

/** Shared by all transfers, because they fill the same heap. */
const spent = new SpentBuffers();

/**
 * Responds with the content of a workload's file. If reading fails after the first chunk, the connection is
 * closed before the announced length is reached. `open` is disposed when the response is complete or
 * `call.signal` aborts.
 */
export async function download(
  files: Pick<SingleFiles, "get">,
  { call, isHead, open, log }: { call: FileCall; isHead: boolean; open: Disposable; log: Log },
): Promise<Response> {
  // Closing the connection lets the client detect a truncated body.
  const headers = new Headers({ ...FILE_HEADERS, connection: "close" });
  const body = await streamedBody(async function* (signal) {
    for await (const { sizeBytes, data } of files.get({ ...call, signal })) {
      headers.set("content-length", String(sizeBytes));
      yield data;
    }
  }, {
    signal: call.signal,
    open,
    onError: (error) => log.debug("a download was interrupted", { error: String(error) }),
  });
  if (isHead) await body.cancel();
  return new Response(isHead ? null : body, { headers });
}

/**
 * Returns the body of a response once `start` has yielded its first chunk. An error before that is thrown, and a
 * later one ends the body after `onError`. `open` is disposed when the body ends or `signal` aborts.
 */
export async function streamedBody(
  start: (signal: AbortSignal) => AsyncGenerator<Uint8Array, void>,
  { signal, open, onError }: { signal: AbortSignal; open: Disposable; onError: (error: unknown) => void },
): Promise<ReadableStream<Uint8Array>> {
  const over = new AbortController();
  const parts = start(over.signal);
  const end = async () => {
    signal.removeEventListener("abort", end);
    over.abort(signal.reason);
    open[Symbol.dispose]();
    // Errors are ignored, because the client already has the response or has disconnected.
    await parts.return().catch(() => {});
  };
  const next = () =>
    parts.next().catch(async (error) => {
      await end();
      throw error;
    });
  signal.addEventListener("abort", end);
  if (signal.aborted) over.abort(signal.reason);
  const first = await next();
  return new ReadableStream<Uint8Array>({
    start: (controller) => controller.enqueue(first.value ?? new Uint8Array()),
    async pull(controller) {
      // Catch a failed read here. If it reached the response stream, the web framework Hono would print it with a
      // stack trace.
      const part = await next().catch(onError);
      if (part && !part.done) {
        spent.add(part.value.length);
        return controller.enqueue(part.value);
      }
      if (part && signal.aborted) onError(signal.reason);
      await end();
      controller.close();
    },
    cancel: end,
  });
}

/**
 * Stores the body of a request as a file in a workload. A body of unknown or excessive length is rejected
 * before anything is read.
 */
export async function upload(
  files: Pick<SingleFiles, "put">,
  { call, request, body }: { call: FileCall; request: Request; body?: AsyncIterable<Uint8Array> },
): Promise<Response> {
  const action = `write to "${call.path.slice(0, 256)}"`;
  const length = request.headers.get("content-length");
  if (length === null) {
    throw new HttpError(411, `Cannot ${action}: send Content-Length, as "curl -T FILE" does`);
  }
  const sizeBytes = Number(length);
  if (sizeBytes > MAX_FILE_BYTES) {
    throw new HttpError(413, `Cannot ${action}: at most ${MAX_FILE_BYTES} bytes; use "hypercore cp"`);
  }
  await receive(
    (content) => files.put({ ...call, sizeBytes, ...content }),
    { body: body ?? request.body ?? new Blob().stream(), action, signal: call.signal },
  );
  return new Response(null, { status: 204 });
}

/** Passes the body of an upload to `store`, whose signal also aborts if the client stalls. */
export async function receive<T>(
  store: (content: { data: AsyncGenerator<Uint8Array>; signal: AbortSignal }) => Promise<T>,
  { body, action, signal }: { body: AsyncIterable<Uint8Array>; action: string; signal: AbortSignal },
): Promise<T> {
  const left = (cause: unknown) => cannot(action, "canceled", "the client disconnected", { cause });
  const stalled = new AbortController();
  const data = watchPauses(mapError(body, left), () => stalled.abort());
  using scope = new AbortScope([signal, stalled.signal]);
  try {
    return await store({ data, signal: scope.signal });
  } catch (error) {
    if (!stalled.signal.aborted) throw error;
    throw new HttpError(408, `Cannot ${action}: no data has arrived for ${MAX_UPLOAD_PAUSE_MS / 1000} s`);
  } finally {
    // An open reader would keep the server from draining a rejected body.
    data.return(undefined).catch(() => {});
  }
}

/**
 * Yields `chunks`, and calls `onStall` if the next chunk takes too long to arrive. Time spent by the consumer
 * does not count.
 */
async function* watchPauses(
  chunks: AsyncIterable<Uint8Array>,
  onStall: () => void,
): AsyncGenerator<Uint8Array> {
  let timer = setTimeout(onStall, MAX_UPLOAD_PAUSE_MS);
  try {
    for await (const chunk of chunks) {
      clearTimeout(timer);
      spent.add(chunk.length);
      yield chunk;
      timer = setTimeout(onStall, MAX_UPLOAD_PAUSE_MS);
    }
  } finally {
    clearTimeout(timer);
  }
}

const STATUSES: Readonly<Record<RuntimeErrorCode, HttpError["status"]>> = {
  invalid: 400,
  canceled: 400,
  denied: 403,
  "not-found": 404,
  "already-exists": 409,
  conflict: 409,
  precondition: 409,
  unauthenticated: 409,
  exhausted: 429,
  failed: 500,
  unavailable: 503,
  timeout: 504,
};

/**
 * Converts a `RuntimeError` to an `HttpError` with the matching status, and returns other errors unchanged.
 * This differs from the older HTTP paths, which respond with 400 to all errors, as the upstream Go
 * implementation does.
 */
export function withStatus(error: unknown): unknown {
  if (!(error instanceof RuntimeError)) return error;
  const isFull = error.code === "exhausted" && isDiskFull(error);
  return new HttpError(isFull ? 507 : STATUSES[error.code], error.message, { cause: error });
}
