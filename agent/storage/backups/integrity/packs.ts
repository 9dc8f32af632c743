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
import { zstdDecompressSync } from "node:zlib";
import { decrypt, encrypt, isAuthentic, type MasterKey } from "../restic_crypto.ts";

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

function encodeLength(length: number): Buffer {
  const bytes = Buffer.alloc(LENGTH_BYTES);
  bytes.writeUInt32LE(length);
  return bytes;
}
