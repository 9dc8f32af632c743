import { writeAll } from "../io/sink.ts";
import type { Handshake, HandshakeSide, HandshakeStep } from "./contract.ts";

/** Size of the length (big-endian) that precedes each message of a handshake, bytes. It also limits the size of a message. */
const LENGTH_BYTES = 2;

/** Begins a handshake, see `HopProver`. Disposal releases its state. */
export type BeginHandshake = (side: HandshakeSide) => Handshake & Disposable;

/** Last step of a handshake. `closed` means that the other side has closed the connection between two messages. */
export type HandshakeEnd = Exclude<HandshakeStep, { kind: "read" }> | { kind: "closed" };

/**
 * Carries the messages of a handshake over a connection, and reads nothing beyond them. Throws the errors of the connection, and
 * `UnexpectedEof` if it ends within a message.
 */
export async function shakeHands(conn: Deno.Conn, handshake: Handshake): Promise<HandshakeEnd> {
  for (let step = await handshake();;) {
    if (step.send !== undefined) await writeAll(conn, framed(step.send));
    if (step.kind !== "read") return step;
    const length = await readExactly(conn, LENGTH_BYTES);
    if (length === undefined) return { kind: "closed" };
    const message = await readExactly(conn, length[0] << 8 | length[1]);
    if (message === undefined) throw cutOff();
    step = await handshake(message);
  }
}

function framed(message: Uint8Array): Uint8Array {
  const bytes = new Uint8Array(LENGTH_BYTES + message.length);
  new DataView(bytes.buffer).setUint16(0, message.length);
  bytes.set(message, LENGTH_BYTES);
  return bytes;
}

/** Returns undefined if the connection ends before the first byte. */
async function readExactly(conn: Deno.Conn, bytes: number): Promise<Uint8Array | undefined> {
  const buffer = new Uint8Array(bytes);
  for (let at = 0; at < bytes;) {
    const count = await conn.read(buffer.subarray(at));
    if (count === null && at === 0) return undefined;
    if (count === null) throw cutOff();
    at += count;
  }
  return buffer;
}

function cutOff(): Error {
  return new Deno.errors.UnexpectedEof("the node closed the connection in the handshake");
}
