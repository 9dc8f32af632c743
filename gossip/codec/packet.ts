import { crc32 } from "node:zlib";
import { byteAt, elementAt, uint16At, uint32At } from "../../runtime/lib/elements.ts";
import type { Random } from "../random.ts";
import type { AliveCache } from "./alive_cache.ts";
import { Compressor } from "./compress.ts";
import { concatBytes } from "../../runtime/lib/streams.ts";
import { sameBytes } from "./text.ts";
import { DecodeError } from "./error.ts";
import { ENCRYPTION_OVERHEAD, type Keyring } from "./keyring.ts";
import { encodeLabelHeader, labelHeaderLength } from "./label.ts";
import { LIMITS } from "./limits.ts";
import { MessageType } from "./types.ts";

/** Options for the encryption, compression and label of packets and streams. */
export interface WrapOptions {
  random: Random;
  /** Key ring for encryption. Absent: no encryption. */
  keyring?: Keyring;
  /** Label that identifies the cluster in every message. If empty, messages have no label. */
  label?: string;
  /** Whether to compress messages. A packet is sent uncompressed if compression does not make it smaller. */
  compression?: boolean;
  /**
   * Cache of decoded alive messages, which several gossip nodes in one process can share. Absent: this node creates its own cache.
   */
  aliveCache?: AliveCache;
}

const CRC_HEAD = 5;

/** Callback for one message of a packet. The message occupies `packet` from `start` (its type byte) to `end`. */
export type MessageVisitor = (packet: Uint8Array, start: number, end: number) => void;

/**
 * Encodes and decodes packets. The layers are those of memberlist, from the outside in: label, encryption, checksum (verified in
 * received packets, but never added to sent ones), compression, compound message.
 */
export class PacketCodec {
  readonly #options: WrapOptions;
  readonly #labelHeader: Uint8Array;
  readonly #aad: Uint8Array | undefined;
  #lazyCompressor: Compressor | undefined;

  constructor(options: WrapOptions) {
    this.#options = options;
    this.#labelHeader = encodeLabelHeader(options.label ?? "");
    this.#aad = this.#labelHeader.length > 0 ? this.#labelHeader.subarray(2) : undefined;
  }

  /** Compressor, created on first use because its tables are large. In a process with many gossip nodes, only few need one. */
  get #compressor(): Compressor {
    return this.#lazyCompressor ??= new Compressor();
  }

  /** Number of bytes that the label header and encryption add to a gossip packet. */
  get overhead(): number {
    return this.#labelHeader.length + (this.#options.keyring ? ENCRYPTION_OVERHEAD : 0);
  }

  /**
   * Encodes messages as one packet. More than 255 messages, the maximum for one compound message, are split into nested compound
   * messages.
   */
  seal(messages: readonly Uint8Array[]): Uint8Array {
    let packet = join(messages);
    const { keyring, compression, random } = this.#options;
    if (compression) {
      const smaller = this.#compressor.compress(packet);
      if (smaller.length < packet.length) packet = smaller;
    }
    if (keyring) packet = keyring.seal(packet, { nonce: random.bytes(12), aad: this.#aad });
    return this.#labelHeader.length > 0 ? concatBytes([this.#labelHeader, packet]) : packet;
  }

  /**
   * Calls `visit` with each message of a packet. Throws {@linkcode DecodeError} for a malformed packet,
   * possibly after visiting its first messages.
   */
  open(packet: Uint8Array, visit: MessageVisitor): void {
    if (packet.length === 0) throw new DecodeError("packet", "it is empty");
    let message = this.#takeLabel(packet);
    const { keyring } = this.#options;
    if (keyring) {
      const opened = keyring.open(message, { aad: this.#aad });
      if (opened === undefined) throw new DecodeError("packet", "no key in the keyring decrypts it");
      message = opened.plaintext;
    }
    let start = 0;
    if (message.length >= CRC_HEAD && message[0] === MessageType.hasCrc) {
      const stated = uint32At(message, 1);
      if (crc32(message.subarray(CRC_HEAD)) !== stated) {
        throw new DecodeError("packet", "the checksum is wrong");
      }
      start = CRC_HEAD;
    }
    this.#dispatch(message, start, message.length, {
      visit,
      depth: LIMITS.nesting,
      room: { bytes: LIMITS.decompressedPacketBytes },
    });
  }

  #takeLabel(packet: Uint8Array): Uint8Array {
    const header = labelHeaderLength(packet);
    if (header === undefined) throw new DecodeError("packet", "it ends inside its label");
    if (!sameBytes(this.#labelHeader, packet, 0, header)) {
      throw new DecodeError("packet", "it has the label of another cluster");
    }
    return header === 0 ? packet : packet.subarray(header);
  }

  #dispatch(
    bytes: Uint8Array,
    start: number,
    end: number,
    inside: { visit: MessageVisitor; depth: number; room: { bytes: number } },
  ): void {
    if (start >= end) throw new DecodeError("packet", "it holds no message");
    const { visit, depth, room } = inside;
    const type = bytes[start];
    if (type !== MessageType.compound && type !== MessageType.compress) return visit(bytes, start, end);
    if (depth === 0) throw new DecodeError("packet", "its wrappers are nested too deep");
    const deeper = { visit, depth: depth - 1, room };
    if (type === MessageType.compress) {
      // Limit the total decompressed size of the whole packet, not of each part, because a compound message
      // may contain hundreds of compressed parts.
      const inner = this.#compressor.decompress(bytes.subarray(start, end), room.bytes);
      room.bytes -= inner.length;
      return this.#dispatch(inner, 0, inner.length, deeper);
    }
    decodeCompound(bytes, start, end, (part, from, to) => {
      const inner = part[from];
      if (inner === MessageType.compound || inner === MessageType.compress) {
        this.#dispatch(part, from, to, deeper);
      } else visit(part, from, to);
    });
  }
}

function join(messages: readonly Uint8Array[]): Uint8Array {
  if (messages.length === 1) return elementAt(messages, 0);
  if (messages.length <= MAX_COMPOUND_PARTS) return encodeCompound(messages);
  const compounds: Uint8Array[] = [];
  for (let i = 0; i < messages.length; i += MAX_COMPOUND_PARTS) {
    compounds.push(encodeCompound(messages.slice(i, i + MAX_COMPOUND_PARTS)));
  }
  return encodeCompound(compounds);
}

/** Maximum number of parts of a compound message, which packs several messages into one packet. */
const MAX_COMPOUND_PARTS = 255;
/** Overhead per part of a compound message (the part's length field), in bytes. */
const COMPOUND_PART_OVERHEAD = 2;
/** Size of a compound message's header (type and number of parts), in bytes. */
export const COMPOUND_HEAD = 2;

/** Encodes up to 255 non-empty messages as one compound message. */
export function encodeCompound(parts: readonly Uint8Array[]): Uint8Array {
  let length = COMPOUND_HEAD + COMPOUND_PART_OVERHEAD * parts.length;
  for (const part of parts) length += part.length;
  const out = new Uint8Array(length);
  out[0] = MessageType.compound;
  out[1] = parts.length;
  let head = COMPOUND_HEAD;
  let at = COMPOUND_HEAD + COMPOUND_PART_OVERHEAD * parts.length;
  for (const part of parts) {
    out[head++] = part.length >>> 8;
    out[head++] = part.length & 0xff;
    out.set(part, at);
    at += part.length;
  }
  return out;
}

/**
 * Decodes the compound message that occupies `bytes` from `start` (its type byte) to `end`. Calls `visit` with the offsets of each
 * complete, non-empty part. Returns the number of truncated parts.
 */
function decodeCompound(
  bytes: Uint8Array,
  start: number,
  end: number,
  visit: (bytes: Uint8Array, start: number, end: number) => void,
): number {
  if (end - start < COMPOUND_HEAD) throw new DecodeError("compound", "the input ends inside its header");
  const count = byteAt(bytes, start + 1);
  let at = start + COMPOUND_HEAD + COMPOUND_PART_OVERHEAD * count;
  if (at > end) throw new DecodeError("compound", "the input ends inside the lengths");
  for (let i = 0; i < count; i++) {
    const head = start + COMPOUND_HEAD + COMPOUND_PART_OVERHEAD * i;
    const length = uint16At(bytes, head);
    if (at + length > end) return count - i;
    if (length > 0) visit(bytes, at, at + length);
    at += length;
  }
  return 0;
}
