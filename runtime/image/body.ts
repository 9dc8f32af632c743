import { RuntimeError } from "../lib/errors.ts";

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
    if (length > maxBytes) {
      throw new RuntimeError("invalid", `Cannot read ${what}: it is larger than ${maxBytes} bytes`);
    }
    chunks.push(chunk);
  }
  const bytes = new Uint8Array(length);
  let offset = 0;
  for (const chunk of chunks) {
    bytes.set(chunk, offset);
    offset += chunk.length;
  }
  return bytes;
}
