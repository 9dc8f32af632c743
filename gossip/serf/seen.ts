import { hashBytes } from "../codec/text.ts";

/**
 * Number of bytes at the start of a long gossip message that go into its hash. For a user event, these bytes
 * include the Lamport time.
 */
const HEAD_BYTES = 32;
/** Number of bytes hashed at the end of a long message. */
const TAIL_BYTES = 16;

/** Number of slots in the cache of recently seen Serf messages. Must be a power of two. */
const SEEN_SLOTS = 512;

/**
 * Reports whether a queued message contains exactly the Serf message in `bytes` from `start` to `end`. The first byte of `queued`,
 * memberlist's message type, is not compared.
 */
export function isQueued(queued: Uint8Array, bytes: Uint8Array, start: number, end: number): boolean {
  if (queued.length !== end - start + 1) return false;
  for (let i = start, at = 1; i < end; i++, at++) if (queued[at] !== bytes[i]) return false;
  return true;
}

/** Hashes the Serf message in `bytes` from `start` to `end`. Of a long message, only the first and last bytes are hashed. */
export function messageHash(bytes: Uint8Array, start: number, end: number): number {
  if (end - start <= HEAD_BYTES + TAIL_BYTES) return hashBytes(bytes, start, end);
  const head = hashBytes(bytes, start, start + HEAD_BYTES);
  return head ^ Math.imul(hashBytes(bytes, end - TAIL_BYTES, end), 0x9e3779b1);
}

/**
 * Direct-mapped cache of recently handled events and queries. Gossip delivers each message about a dozen times; the cache avoids
 * decoding the duplicates. A new message evicts the previous one in its slot.
 */
export class SeenMessages {
  readonly #slots: (Uint8Array | undefined)[] = new Array(SEEN_SLOTS).fill(undefined);

  /** Reports whether the Serf message in `bytes` from `start` to `end` was handled recently. */
  has(bytes: Uint8Array, start: number, end: number): boolean {
    const known = this.#slots[messageHash(bytes, start, end) & (SEEN_SLOTS - 1)];
    return known !== undefined && isQueued(known, bytes, start, end);
  }

  /** Adds a message, which starts with memberlist's type byte. Stores the bytes without copying them. */
  add(queued: Uint8Array): void {
    this.#slots[messageHash(queued, 1, queued.length) & (SEEN_SLOTS - 1)] = queued;
  }
}
