import { Readable } from "node:stream";
import { pipeline } from "node:stream/promises";
import { createGunzip, createZstdDecompress } from "node:zlib";
// @ts-types="@types/tar-stream"
import { extract } from "tar-stream";
import { CHUNK_BYTES } from "../lib/chunks.ts";
import { cannot, RuntimeError } from "../lib/errors.ts";
import { concatBytes, mapError } from "../lib/streams.ts";

/** An entry of an image archive. */
export type ArchiveEntry =
  | { kind: "file"; path: string; size: number; data: AsyncIterable<Uint8Array> }
  | { kind: "link"; path: string; target: string };

/** Maximum number of entries in an image archive. With more, the load fails. */
export const MAX_ARCHIVE_ENTRIES = 100_000;

/**
 * Yields the files and links of a tar archive in the order of the archive, without writing them to disk. Detects compression with
 * gzip or zstd. Normalizes the paths. The data of an entry must be read before the next entry is requested. Throws `invalid` for
 * other formats, a truncated archive, or path traversal.
 */
export async function* readArchive(
  source: AsyncIterable<Uint8Array>,
  signal?: AbortSignal,
): AsyncIterable<ArchiveEntry> {
  const input = source[Symbol.asyncIterator]();
  const first = await firstBytes(input);
  const bytes = Readable.from(chained(first, input), { objectMode: false });
  const tar = extract();
  const stages = startsWith(first, [0x1f, 0x8b])
    ? [createGunzip({ chunkSize: CHUNK_BYTES }), tar]
    : startsWith(first, [0x28, 0xb5, 0x2f, 0xfd])
    ? [createZstdDecompress({ chunkSize: CHUNK_BYTES }), tar]
    : [tar];
  // The rejection can be ignored here, because the loop below gets the same error from the tar stream.
  const flow = pipeline([bytes, ...stages] as unknown as [Readable, NodeJS.WritableStream], { signal })
    .catch(() => undefined);
  let entries = 0;
  try {
    for await (const entry of tar) {
      const { name, type, size = 0, linkname } = entry.header;
      if (++entries > MAX_ARCHIVE_ENTRIES) {
        throw cannot("load the image archive", "invalid", `it has more than ${MAX_ARCHIVE_ENTRIES} entries`);
      }
      const path = normalise(name, "");
      if (type === "file" || type === "contiguous-file") {
        yield {
          kind: "file",
          path,
          size,
          data: mapError(
            entry as unknown as AsyncIterable<Uint8Array>,
            (error) => archiveError(error, signal),
          ),
        };
      } else if (type === "symlink" || type === "link") {
        const base = type === "symlink" ? path.split("/").slice(0, -1).join("/") : "";
        yield { kind: "link", path, target: normalise(linkname ?? "", base) };
      }
      entry.resume();
    }
  } catch (error) {
    throw archiveError(error, signal);
  } finally {
    tar.destroy();
    bytes.destroy();
    await flow;
  }
  if (entries === 0) throw cannot("load the image archive", "invalid", "it is empty or not a tar");
}

function archiveError(error: unknown, signal: AbortSignal | undefined): RuntimeError {
  if (signal?.aborted) return cannot("load the image archive", "canceled", "canceled", { cause: error });
  if (error instanceof RuntimeError) return error;
  return cannot("load the image archive", "invalid", (error as Error).message, { cause: error });
}

/** Resolves a path against the directory `base`, and removes ".", ".." and double slashes. */
function normalise(path: string, base: string): string {
  const parts: string[] = base === "" ? [] : base.split("/");
  for (const part of path.split("/")) {
    if (part === "" || part === ".") continue;
    if (part !== "..") parts.push(part);
    else if (parts.pop() === undefined) {
      const reason = `the path ${JSON.stringify(path)} points outside the archive`;
      throw cannot("load the image archive", "invalid", reason);
    }
  }
  return parts.join("/");
}

async function firstBytes(input: AsyncIterator<Uint8Array>): Promise<Uint8Array> {
  let bytes = new Uint8Array();
  while (bytes.length < 4) {
    const { value, done } = await input.next();
    if (done) break;
    bytes = concatBytes([bytes, value]);
  }
  return bytes;
}

async function* chained(first: Uint8Array, rest: AsyncIterator<Uint8Array>): AsyncIterable<Uint8Array> {
  try {
    if (first.length > 0) yield first;
    for (;;) {
      const { value, done } = await rest.next();
      if (done) return;
      yield value;
    }
  } finally {
    await rest.return?.();
  }
}

function startsWith(bytes: Uint8Array, magic: readonly number[]): boolean {
  return magic.every((byte, i) => bytes[i] === byte);
}
