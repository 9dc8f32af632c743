import { uint32At } from "../../runtime/lib/elements.ts";
import { Compressor } from "./compress.ts";
import { DecodeError } from "./error.ts";
import type { Keyring } from "./keyring.ts";
import { encodeLabelHeader, labelHeaderLength } from "./label.ts";
import { LIMITS } from "./limits.ts";
import { decodeAck, decodePing, decodeStreamError, encodeStreamError } from "./messages.ts";
import { MsgpackReader } from "./msgpack_reader.ts";
import { MsgpackWriter } from "./msgpack_writer.ts";
import type { WrapOptions } from "./packet.ts";
import { decodePushPull, decodePushPullHeader, type PushPull } from "./push_pull.ts";
import { concatBytes } from "../../runtime/lib/streams.ts";
import { equalBytes, NO_BYTES } from "./text.ts";
import { type Ack, MessageType, type Ping } from "./types.ts";

/** Decoded message of a stream, which carries at most one message in each direction. */
export type StreamMessage =
  & (
    | { kind: "pushPull"; message: PushPull }
    | { kind: "ping"; message: Ping }
    | { kind: "ack"; message: Ack }
    | { kind: "user"; message: Uint8Array }
    | { kind: "err"; message: string }
  )
  & {
    /** Key that the message was encrypted with. */
    key?: Uint8Array;
  };

const FRAME_HEAD = 5;

/** Encodes a Serf message as a memberlist user message for a stream: a header with the length, then the raw bytes. */
export function encodeUserStream(message: Uint8Array): Uint8Array {
  return new MsgpackWriter().byte(MessageType.user).map(1).string("UserMsgLen").int(message.length)
    .verbatim(message).finish();
}

/** Encodes and decodes messages on streams, with memberlist's label, encryption and compression. */
export class StreamCodec {
  readonly #options: WrapOptions;
  readonly #labelHeader: Uint8Array;
  readonly #reader: MsgpackReader;
  #lazyCompressor: Compressor | undefined;

  constructor(options: WrapOptions, aliveCache = options.aliveCache) {
    this.#options = options;
    this.#reader = new MsgpackReader({ strings: aliveCache?.strings });
    this.#labelHeader = encodeLabelHeader(options.label ?? "");
  }

  /** Compressor, created on first use because its tables are large. In a process with many gossip nodes, only few need one. */
  get #compressor(): Compressor {
    return this.#lazyCompressor ??= new Compressor();
  }

  /**
   * Encodes one message. Adds the label header only if this node opened the stream (`dialing`). `key`: encryption key, by default
   * the primary key. A response must use the key of its request, so that a member that missed a key rotation can decrypt it.
   */
  seal(message: Uint8Array, options: { dialing: boolean; key?: Uint8Array }): Uint8Array {
    const { keyring, compression, random } = this.#options;
    let out = compression ? this.#compressor.compress(message) : message;
    if (keyring) {
      const length = 1 + 12 + out.length + 16;
      const head = frameHead(length);
      const aad = concatBytes([head, this.#labelHeader.subarray(2)]);
      out = concatBytes([head, keyring.seal(out, { nonce: random.bytes(12), aad, key: options.key })]);
    }
    return options.dialing && this.#labelHeader.length > 0 ? concatBytes([this.#labelHeader, out]) : out;
  }

  /** Key ring for sent messages; undefined if they are not encrypted. */
  get keyring(): Keyring | undefined {
    return this.#options.keyring;
  }

  /** Encodes the error response to a stream that could not be decoded. */
  sealError(reason: string): Uint8Array {
    return this.seal(encodeStreamError(reason), { dialing: false });
  }

  /**
   * Returns a reader for one message. `accepted`: whether the peer opened the stream. If so, the reader expects the label header
   * first.
   */
  reader(options: { accepted: boolean }): StreamReader {
    const scan = new StreamScan();
    return new StreamReader((bytes) => this.#tryOpen(bytes, options.accepted, scan));
  }

  /** Decodes the message in `bytes`; undefined if it is incomplete. */
  #tryOpen(bytes: Uint8Array, accepted: boolean, scan: StreamScan): StreamMessage | undefined {
    let at = 0;
    if (accepted) {
      const header = labelHeaderLength(bytes);
      if (header === undefined) return undefined;
      if (!equalBytes(bytes.subarray(0, header), this.#labelHeader)) {
        throw new DecodeError("stream", "it has the label of another cluster");
      }
      at = header;
    }
    if (at >= bytes.length) return undefined;
    const { keyring } = this.#options;
    if (bytes[at] === MessageType.encrypt) return this.#openFrame(bytes.subarray(at));
    if (keyring) {
      throw new DecodeError("stream", "encryption is configured but remote state is not encrypted");
    }
    const plain = bytes.subarray(at);
    return scan.isComplete(plain) ? this.#decode(plain) : undefined;
  }

  #openFrame(bytes: Uint8Array): StreamMessage | undefined {
    const { keyring } = this.#options;
    if (!keyring) {
      throw new DecodeError("stream", "remote state is encrypted and encryption is not configured");
    }
    if (bytes.length < FRAME_HEAD) return undefined;
    const length = uint32At(bytes, 1);
    if (length > LIMITS.frameBytes) {
      throw new DecodeError(
        "stream",
        `the frame of ${length} bytes exceeds the limit of ${LIMITS.frameBytes}`,
      );
    }
    if (bytes.length < FRAME_HEAD + length) return undefined;
    const aad = concatBytes([bytes.subarray(0, FRAME_HEAD), this.#labelHeader.subarray(2)]);
    const opened = keyring.open(bytes.subarray(FRAME_HEAD, FRAME_HEAD + length), { aad });
    if (opened === undefined) {
      throw new DecodeError("stream", "no key in the keyring decrypts it", { sealed: true });
    }
    if (opened.plaintext.length === 0) throw new DecodeError("stream", "it holds no message");
    return { ...this.#decode(opened.plaintext), key: opened.key };
  }

  #decode(message: Uint8Array): StreamMessage {
    if (message[0] === MessageType.compress) {
      message = this.#compressor.decompress(message, LIMITS.streamBytes);
    }
    const reader = this.#reader.reset(message, 1);
    switch (message[0]) {
      case MessageType.pushPull:
        return { kind: "pushPull", message: decodePushPull(reader, this.#options.aliveCache) };
      case MessageType.ping:
        return { kind: "ping", message: decodePing(reader) };
      case MessageType.ack:
        return { kind: "ack", message: decodeAck(reader) };
      case MessageType.user: {
        const length = decodeUserHeader(reader);
        if (length > reader.end - reader.at) {
          throw new DecodeError("user message", "the input ends inside it");
        }
        return { kind: "user", message: message.slice(reader.at, reader.at + length) };
      }
      case MessageType.err:
        return { kind: "err", message: decodeStreamError(reader) };
      default:
        throw new DecodeError("stream", `message type ${message[0]} is not valid in a stream`);
    }
  }
}

/** Buffers the bytes of a stream until a message is complete, within the {@linkcode LIMITS}. */
export class StreamReader {
  #bytes: Uint8Array = NO_BYTES;
  #length = 0;
  readonly #tryOpen: (bytes: Uint8Array) => StreamMessage | undefined;

  constructor(tryOpen: (bytes: Uint8Array) => StreamMessage | undefined) {
    this.#tryOpen = tryOpen;
  }

  /**
   * Adds received bytes. Returns the message once it is complete; it may share memory with `chunk`. Throws
   * {@linkcode DecodeError}.
   */
  push(chunk: Uint8Array): StreamMessage | undefined {
    const limit = LIMITS.streamBytes;
    if (this.#length + chunk.length > limit) throw new DecodeError("stream", `it exceeds ${limit} bytes`);
    if (this.#length === 0) {
      // Try to decode the chunk directly. Most messages arrive in one chunk, which then need not be copied.
      const message = this.#tryOpen(chunk);
      if (message !== undefined) return message;
    }
    if (this.#length + chunk.length > this.#bytes.length) {
      const grown = new Uint8Array(Math.max(this.#length + chunk.length, this.#bytes.length * 2, 4096));
      grown.set(this.#bytes.subarray(0, this.#length));
      this.#bytes = grown;
    }
    this.#bytes.set(chunk, this.#length);
    this.#length += chunk.length;
    return this.#tryOpen(this.#bytes.subarray(0, this.#length));
  }
}

function frameHead(length: number): Uint8Array {
  const head = new Uint8Array(FRAME_HEAD);
  head[0] = MessageType.encrypt;
  new DataView(head.buffer).setUint32(1, length);
  return head;
}

/**
 * Checks incrementally whether the bytes received so far on an unencrypted stream contain a complete message.
 * Each check resumes where the previous one stopped, so that the total work is linear for any chunk size.
 */
class StreamScan {
  readonly #reader = new MsgpackReader();
  /** Offset in the received bytes at which the next check resumes. */
  #at = 1;
  #nodesLeft: number | undefined;
  /**
   * Total length of the message that is being received, in bytes. Undefined until enough of it has arrived to
   * tell.
   */
  #total: number | undefined;

  /**
   * Reports whether the message is complete. `bytes`: everything received so far, from the type byte on. Throws
   * {@linkcode DecodeError} if the message is malformed.
   */
  isComplete(bytes: Uint8Array): boolean {
    if (this.#total === undefined) {
      try {
        this.#advance(bytes);
      } catch (error) {
        if (!(error instanceof DecodeError) || !error.incomplete) throw error;
        const limit = bytes[0] === MessageType.compress ? LIMITS.streamBytes : LIMITS.streamMapBytes;
        if (bytes.length - this.#at > limit) throw new DecodeError("stream", "one of its maps is too large");
        return false;
      }
    }
    return this.#total !== undefined && bytes.length >= this.#total;
  }

  #advance(bytes: Uint8Array): void {
    const reader = this.#reader.reset(bytes, this.#at);
    switch (bytes[0]) {
      case MessageType.pushPull:
        return this.#advancePushPull(reader);
      case MessageType.user: {
        const length = decodeUserHeader(reader);
        this.#total = reader.at + length;
        return;
      }
      case MessageType.compress:
      case MessageType.ping:
      case MessageType.ack:
      case MessageType.err:
        reader.skip();
        this.#total = reader.at;
        return;
      default:
        throw new DecodeError("stream", `message type ${bytes[0]} is not valid in a stream`);
    }
  }

  #userBytes = 0;

  #advancePushPull(reader: MsgpackReader): void {
    if (this.#nodesLeft === undefined) {
      const header = decodePushPullHeader(reader);
      this.#nodesLeft = header.nodes;
      this.#userBytes = header.userStateBytes;
      this.#at = reader.at;
    }
    while (this.#nodesLeft > 0) {
      reader.skip();
      this.#at = reader.at;
      this.#nodesLeft--;
    }
    this.#total = this.#at + this.#userBytes;
  }
}

/** Decodes the header of a user message on a stream. Returns the length of the body. */
function decodeUserHeader(reader: MsgpackReader): number {
  let length = 0;
  reader.fields({ UserMsgLen: () => length = reader.uint(LIMITS.userStateBytes) });
  return length;
}
