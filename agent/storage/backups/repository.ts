import { isVolumeName } from "../../../runtime/volumes/names.ts";
import { cannot } from "../../../runtime/lib/errors.ts";

/** File types of a restic repository, in the order in which they must be copied: a file refers only to files of earlier types. */
export const FILE_TYPES = ["config", "keys", "data", "index", "snapshots", "locks"] as const;

/** Type of a file in a restic repository, and name of the directory that contains it. */
export type FileType = typeof FILE_TYPES[number];

/** Type and name of a file in a repository. */
export interface FileName {
  type: FileType;
  /**
   * The file's name, which is the SHA-256 of its content as 64 hexadecimal digits. Empty for the repository's
   * `config` file.
   */
  name: string;
}

/** Size of the chunks in which a file is sent to another node, in bytes. */
export const CHUNK_BYTES = 262_144;

export interface ByteRange {
  offset: number;
  /** Number of bytes to read. If absent, the file is read to its end. */
  length?: number;
}

/**
 * Access to the files of a repository on this or another node. All methods throw `RuntimeError`, with the code `not-found` for a
 * missing file.
 */
export interface RepositoryFiles {
  list(type: FileType, signal?: AbortSignal): AsyncIterable<FileName & { size: number }>;
  read(file: FileName, range: ByteRange, signal?: AbortSignal): AsyncIterable<Uint8Array>;
  /** Writes a file atomically: it does not exist until it is complete. */
  write(
    file: FileName & { size: number },
    content: AsyncIterable<Uint8Array>,
    signal?: AbortSignal,
  ): Promise<void>;
  /** Removes a file, if it exists. */
  remove(file: FileName, signal?: AbortSignal): Promise<void>;
}

const HASH = /^[0-9a-f]{64}$/;
const KEY_ID = /^[0-9a-f]{16}$/;

/** Validates an untrusted file name, which restic or another node has sent. Throws `invalid`. */
export function parseFileName({ type, name }: { type: string; name: string }): FileName {
  const known = FILE_TYPES.find((each) => each === type);
  if (known !== undefined && (known === "config" ? name === "" : HASH.test(name))) {
    return { type: known, name };
  }
  const reason = "it is not a valid name of a repository file";
  throw cannot(`use "${`${type}/${name}`.slice(0, 100)}"`, "invalid", reason);
}

/**
 * Returns whether a text is a SHA-256 hash in hexadecimal, the format of repository file names and snapshot
 * ids.
 */
export function isHash(text: string): boolean {
  return HASH.test(text);
}

/**
 * Validates a snapshot id for use as an argument of restic. Throws `invalid` for any other text, which restic
 * could mistake for an option.
 */
export function snapshotArgument(snapshot: string): string {
  if (isHash(snapshot)) return snapshot;
  throw cannot(`use snapshot "${snapshot.slice(0, 64)}"`, "invalid", "the id is malformed");
}

/** Extracts the volume's id from a repository name of the form `VOLUME@KEY`. Throws `invalid` for other names. */
export function volumeOf(repository: string): string {
  const [volume, keyId, ...more] = repository.split("@");
  if (isVolumeName(volume) && KEY_ID.test(keyId ?? "") && more.length === 0) return volume;
  const reason = "its name must have the form VOLUME@KEY";
  throw cannot(`use repository "${repository.slice(0, 160)}"`, "invalid", reason);
}
