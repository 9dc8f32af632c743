import { once } from "node:events";
// @ts-types="@types/tar-stream"
import { pack } from "tar-stream";
import { readArchive } from "../../../runtime/image/archive.ts";

/**
 * Minimum size of blobs that can be omitted, bytes. Smaller blobs are always sent, because that is cheaper than asking whether the
 * receiver has them.
 */
const MIN_BLOB_BYTES = 64 << 10;

/** Options of {@linkcode missingBlobs}. */
export interface MissingBlobsOptions {
  /** Reports whether the receiver has a blob. */
  has: (digest: string) => Promise<boolean>;
  signal: AbortSignal;
}

/**
 * Yields an image archive without the large blobs that the receiver already has. Finds blobs by their path in an OCI layout,
 * `blobs/sha256/…`; archives in other formats remain complete. Throws RuntimeError for an invalid archive.
 */
export async function* missingBlobs(
  archive: AsyncIterable<Uint8Array>,
  options: MissingBlobsOptions,
): AsyncGenerator<Uint8Array> {
  const output = pack();
  const writing = copy(archive, output, options).then(
    () => output.finalize(),
    (error) => output.destroy(error),
  );
  try {
    yield* output as unknown as AsyncIterable<Uint8Array>;
  } finally {
    output.destroy();
    await writing;
  }
}

async function copy(
  archive: AsyncIterable<Uint8Array>,
  output: ReturnType<typeof pack>,
  { has, signal }: MissingBlobsOptions,
): Promise<void> {
  for await (const entry of readArchive(archive, signal)) {
    if (entry.kind === "link") {
      output.entry({ name: entry.path, type: "link", linkname: entry.target });
      continue;
    }
    const { path: name, size } = entry;
    const hex = /^blobs\/sha256\/([0-9a-f]{64})$/.exec(name)?.[1];
    if (hex !== undefined && size >= MIN_BLOB_BYTES && await has(`sha256:${hex}`)) continue;
    const target = output.entry({ name, size });
    for await (const chunk of entry.data) {
      if (!target.write(chunk)) await once(target, "drain", { signal });
    }
    target.end();
  }
}
