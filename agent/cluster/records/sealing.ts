import { createCipheriv, createDecipheriv, hkdfSync, randomBytes } from "node:crypto";
import { sha256 } from "../../../runtime/lib/digests.ts";
import { cannot, reasonOf } from "../../../runtime/lib/errors.ts";
import type { RecordVersion, SignedRecord } from "./core/record.ts";

const NONCE_BYTES = 12;
const TAG_BYTES = 16;
/**
 * Length of the random salt that is encrypted together with a value, in bytes. The record contains an unencrypted hash of salt and
 * value; the salt prevents guessing the value from this hash.
 */
const SALT_BYTES = 16;
const KEY_BYTES = 32;

/** Key that encrypts records with AES-256-GCM. */
export interface SealingKey {
  /** Identifies the key in encrypted records; 16 hexadecimal digits. */
  id: string;
  /** Key for AES-256, 32 bytes. */
  key: Uint8Array;
}

/** Keys that all members share, for the encryption of secret values and of records in gossip. */
export interface SealingKeys {
  /** Returns the key with which new records are encrypted. */
  current(): SealingKey;
  /** Returns a key by its id; undefined if this node does not have it. */
  find(id: string): SealingKey | undefined;
}

/** The record fields that {@linkcode seal} produces: the encrypted value, the id of its key, and the hash of its content. */
export type Sealed = Pick<SignedRecord, "value" | "sealedWith" | "contentHash">;

/**
 * Seals (encrypts) the value of a record. The record's key and version are additional authenticated data, so the result cannot be
 * copied to another record. If the record `before` has the same value, its salt is kept, and so is its `contentHash`.
 */
export function seal(
  value: Uint8Array,
  { key, version, keys, before }: {
    key: string;
    version: RecordVersion;
    keys: SealingKeys;
    before?: SignedRecord;
  },
): Sealed {
  const content = new Uint8Array(SALT_BYTES + value.length);
  content.set(saltOf(before, { value, keys }) ?? randomBytes(SALT_BYTES));
  content.set(value, SALT_BYTES);
  return { ...encrypt(content, { key, version, sealing: keys.current() }), contentHash: sha256(content) };
}

/** Returns the salt of a record if it is sealed and has this value. */
function saltOf(
  record: SignedRecord | undefined,
  { value, keys }: { value: Uint8Array; keys: SealingKeys },
): Uint8Array | undefined {
  if (!record?.isSealed) return undefined;
  try {
    const content = decrypt(record, keys);
    const isEqual = sha256(content.subarray(SALT_BYTES)).toHex() === sha256(value).toHex();
    return isEqual ? content.subarray(0, SALT_BYTES) : undefined;
  } catch {
    return undefined; // A value that this node cannot decrypt must be replaceable.
  }
}

/** Decrypts the value of a sealed record. Throws `unavailable` without the sealing key, or `failed` if the value is damaged. */
export function unseal(record: SignedRecord, keys: SealingKeys): Uint8Array {
  return decrypt(record, keys).subarray(SALT_BYTES);
}

/**
 * Re-encrypts a sealed record with the current key. Returns the record unchanged if it already uses the current key, or if this
 * node does not have the key to decrypt it.
 */
export function reseal(record: SignedRecord, keys: SealingKeys): SignedRecord {
  const sealing = keys.current();
  if (!record.isSealed || record.value === undefined || record.sealedWith === sealing.id) return record;
  if (keys.find(record.sealedWith) === undefined) return record;
  return { ...record, ...encrypt(decrypt(record, keys), { ...record, sealing }) };
}

/** The secret of a cluster that has no keys. */
export const NO_SECRET: Uint8Array = new Uint8Array(KEY_BYTES);

/** Derives the sealing keys with HKDF from the secrets that all members share, or from {@linkcode NO_SECRET} if there are none. */
export function derivedKeys(secrets: () => readonly Uint8Array[]): SealingKeys {
  // Cache the derived keys, because a derivation costs more than decrypting a record.
  let known = new Map<string, SealingKey>();
  const all = () => {
    const given = secrets();
    known = new Map((given.length === 0 ? [NO_SECRET] : given).map((secret) => {
      const text = secret.toHex();
      return [text, known.get(text) ?? derive(secret)];
    }));
    return [...known.values()];
  };
  return { current: () => all()[0], find: (id) => all().find((each) => each.id === id) };
}

function derive(secret: Uint8Array): SealingKey {
  const bytes = new Uint8Array(hkdfSync("sha256", secret, "", "hypercore/record-seal/1", KEY_BYTES + 8));
  return { id: bytes.subarray(KEY_BYTES).toHex(), key: bytes.subarray(0, KEY_BYTES) };
}

/** Encrypts bytes with AES-256-GCM. Returns nonce, ciphertext and tag. `context` is the additional authenticated data. */
export function encryptBytes(content: Uint8Array, { key, context }: EncryptionOptions): Uint8Array {
  const nonce = randomBytes(NONCE_BYTES);
  const cipher = createCipheriv("aes-256-gcm", key, nonce).setAAD(new TextEncoder().encode(context));
  const bytes = new Uint8Array(NONCE_BYTES + content.length + TAG_BYTES);
  bytes.set(nonce);
  bytes.set(cipher.update(content), NONCE_BYTES);
  cipher.final();
  bytes.set(cipher.getAuthTag(), NONCE_BYTES + content.length);
  return bytes;
}

/**
 * Decrypts the result of {@linkcode encryptBytes}. Throws an Error if the bytes were altered, or if the key or the context differs.
 */
export function decryptBytes(bytes: Uint8Array, { key, context }: EncryptionOptions): Uint8Array {
  const end = bytes.length - TAG_BYTES;
  if (end < NONCE_BYTES) throw new Error("it is too short");
  const decipher = createDecipheriv("aes-256-gcm", key, bytes.subarray(0, NONCE_BYTES))
    .setAAD(new TextEncoder().encode(context)).setAuthTag(bytes.subarray(end));
  const content = new Uint8Array(decipher.update(bytes.subarray(NONCE_BYTES, end)));
  decipher.final();
  return content;
}

/** Key and additional authenticated data of an encryption. */
export interface EncryptionOptions {
  /** Key for AES-256, 32 bytes. */
  key: Uint8Array;
  context: string;
}

function encrypt(
  content: Uint8Array,
  { key, version, sealing }: Pick<SignedRecord, "key" | "version"> & { sealing: SealingKey },
): { value: Uint8Array; sealedWith: string } {
  const value = encryptBytes(content, { key: sealing.key, context: contextOf(key, version) });
  return { value, sealedWith: sealing.id };
}

function decrypt(
  { key, version, value, sealedWith, contentHash }: SignedRecord,
  keys: SealingKeys,
): Uint8Array {
  const sealing = keys.find(sealedWith);
  if (sealing === undefined || value === undefined) {
    const reason = value === undefined
      ? "it was removed"
      : "this node does not have the key that decrypts it";
    throw cannot(`decrypt record "${key}"`, "unavailable", reason);
  }
  let content: Uint8Array;
  try {
    content = decryptBytes(value, { key: sealing.key, context: contextOf(key, version) });
    if (sha256(content).toHex() !== contentHash.toHex()) {
      throw new Error("its value does not match its signature");
    }
  } catch (cause) {
    throw cannot(`decrypt record "${key}"`, "failed", reasonOf(cause), { cause });
  }
  return content;
}

function contextOf(key: string, { counter, writer }: RecordVersion): string {
  return JSON.stringify([key, counter, writer]);
}

/** Length of a sealing key's id, in bytes. */
const KEY_ID_BYTES = 8;

/**
 * Options for encrypting a gossip message. `context` is the additional authenticated data, which
 * distinguishes this kind of message from others.
 */
interface MessageSealing {
  keys: SealingKeys;
  context: string;
}

/** Returns the id of the current sealing key, followed by `content` encrypted with this key. Only members have the key. */
export function sealMessage(content: Uint8Array, { keys, context }: MessageSealing): Uint8Array {
  const { id, key } = keys.current();
  const encrypted = encryptBytes(content, { key, context });
  const message = new Uint8Array(KEY_ID_BYTES + encrypted.length);
  message.set(Uint8Array.fromHex(id));
  message.set(encrypted, KEY_ID_BYTES);
  return message;
}

/** Reverses {@linkcode sealMessage}. Returns undefined if this node does not have the key. Throws an Error if the message is invalid. */
export function unsealMessage(
  message: Uint8Array,
  { keys, context }: MessageSealing,
): Uint8Array | undefined {
  const sealing = keys.find(message.subarray(0, KEY_ID_BYTES).toHex());
  return sealing && decryptBytes(message.subarray(KEY_ID_BYTES), { ...sealing, context });
}
