/**
 * Reads the first message of a TLS client (RFC 8446 §4.1.2), for `tls_by_name.ts`. The `SNICallback` of `node:tls` would make this
 * unnecessary, but Deno 2.9 never frees such a socket if it closes before its certificate is selected.
 *
 * @module
 */

import { concatBytes, readExactly } from "../lib/streams.ts";

/**
 * TLS constants: the record content type "handshake", the handshake message type "ClientHello", and the
 * extension type "server_name".
 */
const HANDSHAKE = 22, CLIENT_HELLO = 1, SERVER_NAME = 0;
const RECORD_HEAD_BYTES = 5, MESSAGE_HEAD_BYTES = 4;
/** Size of the version and the random number at the start of a ClientHello, in bytes. */
const FIXED_BYTES = 34;
/**
 * Maximum size of a ClientHello in bytes; a larger one is rejected. A browser's ClientHello has about 2,000
 * bytes.
 */
export const MAX_HELLO_BYTES = 16 * 1024;
/** Maximum number of TLS records that a ClientHello may span; one with more is rejected. */
export const MAX_HELLO_RECORDS = 64;

/** Thrown if the client's first bytes are not a TLS handshake. */
export class NotTlsError extends Deno.errors.InvalidData {}

export interface ClientHello {
  /** The server name (SNI); empty if the client has sent none. */
  serverName: string;
  /** The raw TLS records that were read from the connection to get the ClientHello. */
  records: Uint8Array;
}

/**
 * Reads the records of a ClientHello, and no byte more. Rejects with {@linkcode NotTlsError}, with `Deno.errors.InvalidData` if it is
 * malformed or exceeds a limit, and with `Deno.errors.UnexpectedEof` if the connection ends first.
 */
export async function readClientHello(conn: Pick<Deno.Conn, "read">): Promise<ClientHello> {
  let records: Uint8Array = new Uint8Array();
  let message = records;
  for (let count = 0; count < MAX_HELLO_RECORDS; count++) {
    const head = await readExactly(conn, RECORD_HEAD_BYTES) ?? disconnected();
    const length = numberOf(head.subarray(3));
    if (head[0] !== HANDSHAKE) throw new NotTlsError("the client does not speak TLS");
    if (message.length + length > MAX_HELLO_BYTES) break;
    const payload = await readExactly(conn, length) ?? disconnected();
    records = concatBytes([records, head, payload]);
    message = concatBytes([message, payload]);
    const total = MESSAGE_HEAD_BYTES + numberOf(message.subarray(1, MESSAGE_HEAD_BYTES));
    if (message.length >= total) return { serverName: serverNameOf(message), records };
  }
  throw new Deno.errors.InvalidData("the ClientHello is too long");
}

function serverNameOf(bytes: Uint8Array): string {
  const message = new Fields(bytes);
  if (message.number(1) !== CLIENT_HELLO) {
    throw new Deno.errors.InvalidData("the first message is not a TLS ClientHello");
  }
  const hello = message.vector(3);
  hello.take(FIXED_BYTES);
  for (const lengthBytes of [1, 2, 1]) hello.vector(lengthBytes); // Skip the session id, cipher suites and compression methods.
  for (const extensions = hello.vector(2); extensions.rest.length > 0;) {
    const type = extensions.number(2);
    const data = extensions.vector(2);
    if (type !== SERVER_NAME) continue;
    // Only the first name is read, because RFC 6066 §3 defines a single name type and allows one name per
    // type.
    const names = data.vector(2);
    names.take(1);
    return new TextDecoder().decode(names.vector(2).rest);
  }
  return "";
}

/**
 * Reads the fields of a TLS structure in order. Throws `Deno.errors.InvalidData` if a field extends past the
 * end of the structure.
 */
class Fields {
  constructor(public rest: Uint8Array) {}

  take(count: number): Uint8Array {
    if (count > this.rest.length) throw new Deno.errors.InvalidData("the ClientHello is malformed");
    const taken = this.rest.subarray(0, count);
    this.rest = this.rest.subarray(count);
    return taken;
  }

  number(bytes: number): number {
    return numberOf(this.take(bytes));
  }

  /** Reads a length-prefixed field. `lengthBytes` is the size of the length prefix. */
  vector(lengthBytes: number): Fields {
    return new Fields(this.take(this.number(lengthBytes)));
  }
}

function numberOf(bigEndian: Uint8Array): number {
  return bigEndian.reduce((sum, byte) => sum * 256 + byte, 0);
}

function disconnected(): never {
  throw new Deno.errors.UnexpectedEof("the client disconnected during the TLS handshake");
}
