/** Size of what precedes each message of gRPC and of Connect's streams: a byte of flags, and the message's length. */
export const PREFIX_BYTES = 5;

/** Returns what precedes a message. Unlike the Connect library's `encodeEnvelope`, it needs no copy of the message. */
export function envelopePrefix(flags: number, messageBytes: number): Uint8Array {
  return Uint8Array.of(flags, messageBytes >>> 24, messageBytes >>> 16, messageBytes >>> 8, messageBytes);
}
