import { writeAll } from "../../proxy/io/conn.ts";

/** Reads a length-prefixed DNS message from a stream (RFC 1035, section 4.2.2). Returns undefined at the end of the stream. */
export async function readMessage(
  source: Pick<Deno.Conn, "read">,
): Promise<Uint8Array<ArrayBuffer> | undefined> {
  const length = await readExactly(source, 2);
  return length && await readExactly(source, length[0] << 8 | length[1]);
}

/** Writes a length-prefixed DNS message to a stream. */
export async function writeMessage(target: Pick<Deno.Conn, "write">, message: Uint8Array): Promise<void> {
  const framed = new Uint8Array(message.length + 2);
  framed.set([message.length >> 8, message.length & 255]);
  framed.set(message, 2);
  await writeAll(target, framed);
}

async function readExactly(
  source: Pick<Deno.Conn, "read">,
  length: number,
): Promise<Uint8Array<ArrayBuffer> | undefined> {
  const bytes = new Uint8Array(length);
  for (let at = 0; at < length;) {
    const count = await source.read(bytes.subarray(at));
    if (count === null) return undefined;
    at += count;
  }
  return bytes;
}
