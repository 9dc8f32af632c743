import { brotliDecompressSync, gunzipSync, inflateSync, zstdDecompressSync } from "node:zlib";
import { cannot } from "../lib/errors.ts";
import { concatBytes } from "../lib/streams.ts";

/** Reads a response body as text. Throws `invalid` once it exceeds the limit. */
export async function boundedText(response: Response, maxBytes: number): Promise<string> {
  return new TextDecoder().decode(await boundedBytes(response, maxBytes, "the answer"));
}

/** Reads a response body. Throws `invalid` once it exceeds the limit; `what` names the body in the error. */
export async function boundedBytes(response: Response, maxBytes: number, what: string): Promise<Uint8Array> {
  const chunks: Uint8Array[] = [];
  let length = 0;
  for await (const chunk of response.body ?? []) {
    length += chunk.length;
    if (length > maxBytes) throw cannot(`read ${what}`, "invalid", `it is larger than ${maxBytes} bytes`);
    chunks.push(chunk);
  }
  return concatBytes(chunks);
}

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
    throw cannot(
      `read a response with the content encoding "${options.coding}"`,
      "invalid",
      (cause as Error).message,
      { cause },
    );
  }
}

/** Reports whether data starts like a JSON object. Compressed data never does. */
function isObject(bytes: Uint8Array): boolean {
  return /^\s*\{/.test(new TextDecoder("latin1").decode(bytes.subarray(0, 64)));
}
