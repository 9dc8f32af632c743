import { brotliDecompressSync, gunzipSync, inflateSync, zstdDecompressSync } from "node:zlib";
import { RuntimeError } from "../lib/errors.ts";

const DECODERS: Readonly<
  Record<string, (bytes: Uint8Array, options: { maxOutputLength: number }) => Uint8Array>
> = {
  "gzip": gunzipSync,
  "x-gzip": gunzipSync,
  "deflate": inflateSync,
  "br": brotliDecompressSync,
  "zstd": zstdDecompressSync,
};

/**
 * Decompresses a JSON response according to its content coding. Some registries compress responses even if the client did not
 * request it. Others declare a coding although the data is uncompressed. Such data is returned unchanged. Throws `invalid` if the
 * data cannot be decompressed, or if the result is larger than `maxBytes`.
 */
export function decoded(
  bytes: Uint8Array,
  options: { coding: string | null; maxBytes: number },
): Uint8Array {
  const decode = DECODERS[options.coding?.trim().toLowerCase() ?? ""];
  if (decode === undefined || isObject(bytes)) return bytes;
  try {
    return decode(bytes, { maxOutputLength: options.maxBytes });
  } catch (cause) {
    throw new RuntimeError(
      "invalid",
      `Cannot read an answer in content coding "${options.coding}": ${(cause as Error).message}`,
      { cause },
    );
  }
}

/** Reports whether data starts like a JSON object. Compressed data never does. */
function isObject(bytes: Uint8Array): boolean {
  return /^\s*\{/.test(new TextDecoder("latin1").decode(bytes.subarray(0, 64)));
}
