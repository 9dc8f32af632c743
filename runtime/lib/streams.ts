/** Writes all bytes to a file or connection, whose `write` may accept only a part. */
export async function writeAll(target: Pick<Deno.Conn, "write">, bytes: Uint8Array): Promise<void> {
  for (let at = 0; at < bytes.length;) at += await target.write(at === 0 ? bytes : bytes.subarray(at));
}

/** Reads `length` bytes from a file or connection, and no more. Returns undefined if it ends first. */
export async function readExactly(
  source: Pick<Deno.Conn, "read">,
  length: number,
): Promise<Uint8Array<ArrayBuffer> | undefined> {
  const bytes = new Uint8Array(length);
  return await readInto(source, bytes) === length ? bytes : undefined;
}

/** Fills `bytes` from a file or connection. Returns the number of bytes read, which is lower if the source ends first. */
export async function readInto(source: Pick<Deno.Conn, "read">, bytes: Uint8Array): Promise<number> {
  let at = 0;
  while (at < bytes.length) {
    const count = await source.read(bytes.subarray(at));
    if (count === null) break;
    at += count;
  }
  return at;
}

/**
 * Yields the messages of a stream. If the stream fails, converts the error with `translate` and throws the
 * result.
 */
export async function* mapError<T>(
  messages: AsyncIterable<T>,
  translate: (error: unknown) => Error,
): AsyncGenerator<T> {
  try {
    yield* messages;
  } catch (error) {
    throw translate(error);
  }
}

/** Joins byte arrays. Unlike `Buffer.concat`, it loads none of Node's modules. */
export function concatBytes(parts: readonly Uint8Array[]): Uint8Array<ArrayBuffer> {
  let length = 0;
  for (const part of parts) length += part.length;
  const out = new Uint8Array(length);
  let at = 0;
  for (const part of parts) {
    out.set(part, at);
    at += part.length;
  }
  return out;
}
