import {
  createCipheriv,
  createDecipheriv,
  createSecretKey,
  type KeyObject,
  timingSafeEqual,
} from "node:crypto";
import { byteAt, elementAt } from "../../runtime/lib/elements.ts";
import { concatBytes } from "../../runtime/lib/streams.ts";
import { equalBytes, NO_BYTES } from "./text.ts";

const NONCE_BYTES = 12;
const TAG_BYTES = 16;
const BLOCK_BYTES = 16;
/** Number of bytes that encryption version 1 adds to each message. */
export const ENCRYPTION_OVERHEAD = 1 + NONCE_BYTES + TAG_BYTES;
/** Maximum number of gossip encryption keys in a key ring. */
export const MAX_KEYS = 32;

interface Entry {
  raw: Uint8Array;
  secret: KeyObject;
  cipher: "aes-128-gcm" | "aes-256-gcm" | Gcm192;
}

/** Result of decrypting a message. */
export interface Opened {
  plaintext: Uint8Array;
  /** Key that decrypted the message. */
  key: Uint8Array;
}

/** Thrown when a key ring rejects a change. Responses to key queries contain the error message. */
export class KeyringError extends Error {
  override readonly name = "KeyringError";
}

/**
 * Key ring for gossip: encrypts with the primary key, decrypts with any. Implements memberlist's AES-GCM, encryption versions 0
 * (padded, decrypt only) and 1.
 */
export class Keyring {
  #entries: Entry[] = [];

  /**
   * Creates a ring whose first key is the primary. Throws {@linkcode KeyringError} if there are no keys or more than
   * {@linkcode MAX_KEYS}, or if a key does not have 16, 24 or 32 bytes.
   */
  constructor(keys: readonly Uint8Array[]) {
    if (keys.length === 0) throw new KeyringError("Cannot make a key ring: it has no key");
    for (const key of keys) this.install(key);
  }

  /** Returns copies of the keys, the primary first. */
  keys(): Uint8Array[] {
    return this.#entries.map((entry) => entry.raw.slice());
  }

  /** Key with which messages are encrypted. */
  get primary(): Uint8Array {
    return elementAt(this.#entries, 0).raw;
  }

  has(key: Uint8Array): boolean {
    return this.#entries.some((entry) => equalBytes(entry.raw, key));
  }

  /** Adds a key. Idempotent. */
  install(key: Uint8Array): void {
    const entry = toEntry(key);
    if (this.has(key)) return;
    if (this.#entries.length >= MAX_KEYS) {
      throw new KeyringError(`the key ring holds ${MAX_KEYS} keys already`);
    }
    this.#entries.push(entry);
  }

  /** Makes a key that is already in the key ring the primary key, which encrypts outgoing messages. */
  use(key: Uint8Array): void {
    const index = this.#entries.findIndex((entry) => equalBytes(entry.raw, key));
    if (index < 0) throw new KeyringError("requested key is not in the keyring");
    this.#entries.unshift(...this.#entries.splice(index, 1));
  }

  /** Removes a key. Idempotent. Throws {@linkcode KeyringError} for the primary key. */
  remove(key: Uint8Array): void {
    if (equalBytes(key, this.primary)) throw new KeyringError("removing the primary key is not allowed");
    this.#entries = this.#entries.filter((entry) => !equalBytes(entry.raw, key));
  }

  /** Replaces the whole ring; the first key becomes the primary. Changes nothing if a key is invalid. */
  replace(keys: readonly Uint8Array[]): void {
    this.#entries = new Keyring(keys).#entries;
  }

  /**
   * Encrypts a gossip message with `key`. Uses the keyring's primary key instead if `key` is absent or is not
   * in the keyring. `nonce` must be 12 random bytes.
   */
  seal(
    plaintext: Uint8Array,
    options: { nonce: Uint8Array; aad?: Uint8Array; key?: Uint8Array },
  ): Uint8Array {
    const { key } = options;
    const isWanted = (candidate: Entry) => key !== undefined && equalBytes(candidate.raw, key);
    const entry = this.#entries.find(isWanted) ?? elementAt(this.#entries, 0);
    if (entry.cipher instanceof Gcm192) {
      const { body, tag } = entry.cipher.seal(plaintext, options);
      return concatBytes([VERSION_1, options.nonce, body, tag]);
    }
    const cipher = createCipheriv(entry.cipher as "aes-256-gcm", entry.secret, options.nonce);
    if (options.aad) cipher.setAAD(options.aad);
    const body = cipher.update(plaintext);
    const last = cipher.final();
    return concatBytes([VERSION_1, options.nonce, body, last, cipher.getAuthTag()]);
  }

  /** Decrypts a message with any key of the ring. Returns undefined if no key matches or the message is malformed. */
  open(sealed: Uint8Array, options: { aad?: Uint8Array } = {}): Opened | undefined {
    const version = sealed[0];
    if (version === undefined || version > 1) return undefined;
    if (sealed.length < (version === 1 ? ENCRYPTION_OVERHEAD : ENCRYPTION_OVERHEAD + BLOCK_BYTES)) {
      return undefined;
    }
    for (const entry of this.#entries) {
      const plaintext = this.#openWith(entry, sealed, options.aad);
      if (plaintext === undefined) continue;
      const message = sealed[0] === 1 ? plaintext : unpad(plaintext);
      return message && { plaintext: message, key: entry.raw };
    }
    return undefined;
  }

  #openWith(entry: Entry, sealed: Uint8Array, aad: Uint8Array | undefined): Uint8Array | undefined {
    const nonce = sealed.subarray(1, 1 + NONCE_BYTES);
    if (entry.cipher instanceof Gcm192) {
      const tag = sealed.subarray(sealed.length - TAG_BYTES);
      return entry.cipher.open(sealed.subarray(1 + NONCE_BYTES, sealed.length - TAG_BYTES), {
        nonce,
        aad,
        tag,
      });
    }
    const decipher = createDecipheriv(entry.cipher as "aes-256-gcm", entry.secret, nonce, {
      authTagLength: TAG_BYTES,
    });
    if (aad) decipher.setAAD(aad);
    decipher.setAuthTag(sealed.subarray(sealed.length - TAG_BYTES));
    const body = decipher.update(sealed.subarray(1 + NONCE_BYTES, sealed.length - TAG_BYTES));
    try {
      decipher.final();
    } catch {
      return undefined; // The message was encrypted with another key.
    }
    // Converts the Buffer to a plain Uint8Array, whose `slice` copies.
    return new Uint8Array(body.buffer, body.byteOffset, body.length);
  }
}

/** Creates the ring entry of a key. Throws {@linkcode KeyringError} if the key does not have 16, 24 or 32 bytes. */
function toEntry(key: Uint8Array): Entry {
  if (key.length !== 16 && key.length !== 24 && key.length !== 32) {
    throw new KeyringError("key size must be 16, 24 or 32 bytes");
  }
  const raw = key.slice();
  const secret = createSecretKey(raw);
  const cipher = raw.length === 24 ? new Gcm192(secret) : raw.length === 16 ? "aes-128-gcm" : "aes-256-gcm";
  return { raw, secret, cipher };
}

const VERSION_1 = new Uint8Array([1]);

/** Removes PKCS#7 padding; undefined if it is invalid. */
function unpad(padded: Uint8Array): Uint8Array | undefined {
  const pad = padded[padded.length - 1];
  if (pad === undefined || pad < 1 || pad > BLOCK_BYTES || pad > padded.length) return undefined;
  return padded.subarray(0, padded.length - pad);
}

/**
 * AES-192-GCM (NIST SP 800-38D) with 12-byte nonces, built from AES-192-CTR. Clusters may use 192-bit keys, but `node:crypto` in
 * Deno supports GCM with 128-bit and 256-bit keys only.
 */
export class Gcm192 {
  readonly #secret: KeyObject;
  /** The hash key H as four 32-bit words. */
  readonly #h: readonly [number, number, number, number];

  constructor(secret: KeyObject) {
    this.#secret = secret;
    const h = this.#ctr(new Uint8Array(BLOCK_BYTES), new Uint8Array(BLOCK_BYTES));
    const view = new DataView(h.buffer, h.byteOffset, h.length);
    this.#h = [view.getUint32(0), view.getUint32(4), view.getUint32(8), view.getUint32(12)];
  }

  /** Encrypts and authenticates `plaintext`. Returns the ciphertext as `body`, and the authentication tag. */
  seal(
    plaintext: Uint8Array,
    options: { nonce: Uint8Array; aad?: Uint8Array },
  ): { body: Uint8Array; tag: Uint8Array } {
    const { mask, rest: body } = this.#crypt(plaintext, options.nonce);
    return { body, tag: this.#tag(body, mask, options.aad) };
  }

  /** Decrypts the ciphertext `body`. Returns undefined if the authentication tag does not match. */
  open(
    body: Uint8Array,
    options: { nonce: Uint8Array; aad?: Uint8Array; tag: Uint8Array },
  ): Uint8Array | undefined {
    const { mask, rest } = this.#crypt(body, options.nonce);
    return timingSafeEqual(this.#tag(body, mask, options.aad), options.tag) ? rest : undefined;
  }

  /**
   * Encrypts or decrypts `input` with AES in counter mode, as GCM does. Returns the output as `rest`. Also
   * returns `mask`, the first block of the key stream, which encrypts the authentication tag.
   */
  #crypt(input: Uint8Array, nonce: Uint8Array): { mask: Uint8Array; rest: Uint8Array } {
    const counter = new Uint8Array(BLOCK_BYTES);
    counter.set(nonce);
    counter[BLOCK_BYTES - 1] = 1;
    const padded = new Uint8Array(BLOCK_BYTES + input.length);
    padded.set(input, BLOCK_BYTES);
    const out = this.#ctr(padded, counter);
    return { mask: out.subarray(0, BLOCK_BYTES), rest: out.subarray(BLOCK_BYTES) };
  }

  #ctr(input: Uint8Array, counter: Uint8Array): Uint8Array {
    const out = createCipheriv("aes-192-ctr", this.#secret, counter).update(input);
    return new Uint8Array(out.buffer, out.byteOffset, out.length);
  }

  #tag(body: Uint8Array, mask: Uint8Array, aad: Uint8Array = NO_BYTES): Uint8Array {
    const y = new Uint32Array(4);
    this.#absorb(y, aad);
    this.#absorb(y, body);
    const lengths = new Uint8Array(BLOCK_BYTES);
    const view = new DataView(lengths.buffer);
    view.setUint32(4, aad.length * 8);
    view.setUint32(12, body.length * 8);
    this.#absorb(y, lengths);
    const tag = new Uint8Array(BLOCK_BYTES);
    for (let i = 0; i < BLOCK_BYTES; i++) {
      tag[i] = ((y[i >> 2] ?? 0) >>> (24 - 8 * (i & 3))) ^ byteAt(mask, i);
    }
    return tag;
  }

  /** Absorbs the bytes, zero-padded to whole blocks, into the GHASH value `y`. */
  #absorb(y: Uint32Array, bytes: Uint8Array): void {
    for (let at = 0; at < bytes.length; at += BLOCK_BYTES) {
      const end = Math.min(bytes.length, at + BLOCK_BYTES);
      for (let i = 0; i < end - at; i++) {
        y[i >> 2] = (y[i >> 2] ?? 0) ^ byteAt(bytes, at + i) << (24 - 8 * (i & 3));
      }
      this.#multiply(y);
    }
  }

  /** Multiplies `y` by the hash key in GF(2^128). */
  #multiply(y: Uint32Array): void {
    let [v0, v1, v2, v3] = this.#h;
    let z0 = 0;
    let z1 = 0;
    let z2 = 0;
    let z3 = 0;
    for (let bit = 0; bit < 128; bit++) {
      const take = -(((y[bit >> 5] ?? 0) >>> (31 - (bit & 31))) & 1);
      z0 ^= v0 & take;
      z1 ^= v1 & take;
      z2 ^= v2 & take;
      z3 ^= v3 & take;
      const carry = -(v3 & 1) & 0xe1000000;
      v3 = (v3 >>> 1) | (v2 << 31);
      v2 = (v2 >>> 1) | (v1 << 31);
      v1 = (v1 >>> 1) | (v0 << 31);
      v0 = (v0 >>> 1) ^ carry;
    }
    y[0] = z0;
    y[1] = z1;
    y[2] = z2;
    y[3] = z3;
  }
}
