/**
 * Saves the intact blobs of a damaged pack (a restic data file). A pack contains pieces of many files and
 * backups, so deleting it would destroy backups that the damage has not touched. `restic repair packs` does
 * the same, but Debian 12's restic lacks that command.
 *
 * The formats are described in restic's design document:
 * https://restic.readthedocs.io/en/stable/100_references.html
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { createCipheriv, randomBytes } from "node:crypto";
import { zstdDecompressSync } from "node:zlib";
import { poly1305 } from "@noble/ciphers/_poly1305.js";

const NONCE_BYTES = 16;
const MAC_BYTES = 16;
const ID_BYTES = 32;
const LENGTH_BYTES = 4;
/**
 * Bit flags in the first byte of each header entry of a restic pack file: the blob is a tree, and the blob is
 * compressed.
 */
const TREE = 1;
const COMPRESSED = 2;
/** First byte of a compressed index. */
const COMPRESSED_INDEX = 2;

/** Output of `restic cat masterkey`. All values are Base64. */
export interface MasterKey {
  encrypt: string;
  mac: { k: string; r: string };
}

/** The position of an encrypted blob in its pack, in bytes, and the blob's entry in the pack's header. */
export interface PackedBlob {
  offset: number;
  length: number;
  entry: Buffer;
}

interface IndexFile {
  packs: {
    id: string;
    blobs: { id: string; type: string; offset: number; length: number; uncompressed_length?: number }[];
  }[] | null;
}

/** Builds a new pack from the `blobs` that are intact in `pack`. Returns undefined if none is intact. */
export function salvagedPack(
  pack: Buffer,
  { blobs, key }: { blobs: readonly PackedBlob[]; key: MasterKey },
): Buffer | undefined {
  const bytesOf = ({ offset, length }: PackedBlob) => pack.subarray(offset, offset + length);
  const intact = blobs.filter((blob) => isAuthentic(bytesOf(blob), key));
  if (intact.length === 0) return undefined;
  const header = encrypt(Buffer.concat(intact.map(({ entry }) => entry)), key);
  return Buffer.concat([...intact.map(bytesOf), header, encodeLength(header.length)]);
}

/** Returns the blobs listed in the header at the end of a pack, or undefined if the header is damaged. */
export function blobsInHeader(pack: Buffer, key: MasterKey): PackedBlob[] | undefined {
  const end = pack.length - LENGTH_BYTES;
  const header = end < 0
    ? undefined
    : decrypt(pack.subarray(Math.max(0, end - pack.readUInt32LE(end)), end), key);
  if (header === undefined) return undefined;
  const blobs: PackedBlob[] = [];
  let offset = 0;
  for (let at = 0; at < header.length;) {
    const lengths = header[at] & COMPRESSED ? 2 : 1;
    const entry = header.subarray(at, at + 1 + lengths * LENGTH_BYTES + ID_BYTES);
    const length = entry.readUInt32LE(1);
    blobs.push({ offset, length, entry });
    offset += length;
    at += entry.length;
  }
  return blobs;
}

/**
 * Returns the blobs that an index file lists for the pack with this name, or an empty list if the index is
 * damaged.
 */
export function blobsInIndex(index: Buffer, { name, key }: { name: string; key: MasterKey }): PackedBlob[] {
  const plain = decrypt(index, key);
  if (plain === undefined) return [];
  const json = plain[0] === COMPRESSED_INDEX ? zstdDecompressSync(plain.subarray(1)) : plain;
  const { packs }: IndexFile = JSON.parse(json.toString());
  const blobs = packs?.find(({ id }) => id === name)?.blobs ?? [];
  return blobs.map(({ id, type, offset, length, uncompressed_length: plainLength }) => ({
    offset,
    length,
    entry: Buffer.concat([
      Buffer.of((type === "tree" ? TREE : 0) | (plainLength ? COMPRESSED : 0)),
      encodeLength(length),
      ...plainLength ? [encodeLength(plainLength)] : [],
      Buffer.from(id, "hex"),
    ]),
  }));
}

function encrypt(plain: Buffer, key: MasterKey): Buffer {
  const nonce = randomBytes(NONCE_BYTES);
  const body = Buffer.concat([nonce, counterMode(nonce, key).update(plain)]);
  return Buffer.concat([body, macOf(body, key)]);
}

function decrypt(sealed: Buffer, key: MasterKey): Buffer | undefined {
  if (!isAuthentic(sealed, key)) return undefined;
  return counterMode(sealed.subarray(0, NONCE_BYTES), key).update(sealed.subarray(NONCE_BYTES, -MAC_BYTES));
}

function isAuthentic(sealed: Buffer, key: MasterKey): boolean {
  if (sealed.length < NONCE_BYTES + MAC_BYTES) return false;
  return sealed.subarray(-MAC_BYTES).equals(macOf(sealed.subarray(0, -MAC_BYTES), key));
}

/** Returns the Poly1305-AES MAC of `body`, which is a nonce followed by the ciphertext. */
function macOf(body: Buffer, { mac: { k, r } }: MasterKey): Uint8Array {
  const pad = createCipheriv("aes-128-ecb", Buffer.from(k, "base64"), null).update(
    body.subarray(0, NONCE_BYTES),
  );
  return poly1305(body.subarray(NONCE_BYTES), Buffer.concat([Buffer.from(r, "base64"), pad]));
}

/** Returns an AES-256-CTR cipher. In counter mode, the same operation encrypts and decrypts. */
function counterMode(nonce: Buffer, key: MasterKey) {
  return createCipheriv("aes-256-ctr", Buffer.from(key.encrypt, "base64"), nonce);
}

function encodeLength(length: number): Buffer {
  const bytes = Buffer.alloc(LENGTH_BYTES);
  bytes.writeUInt32LE(length);
  return bytes;
}
