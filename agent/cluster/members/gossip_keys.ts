import { equalBytes } from "../../../gossip/codec/text.ts";
import { parseGossipKey } from "./join_address.ts";
import { makeDirectory } from "../../../runtime/lib/files.ts";
import { JsonFile } from "../../../runtime/lib/json_file.ts";

/** Name of the gossip key ring file in the data directory. The file has Serf's format. */
export const KEYRING_FILE = "gossip.keyring";
/** Length of a generated gossip key, in bytes. */
export const KEY_BYTES = 32;
/** Error message with which a cluster with enrolment rejects the individual steps of Serf's key rotation. */
export const KEY_CHANGE_REFUSAL =
  'gossip would show the new key to everyone who has the old one; use "hypercore gossip keys rotate", which sends it only to members';

const MAX_FILE_BYTES = 64 * 1024;

export interface GossipKeyOptions {
  dataDir: string;
  /** Gossip key set by the operator with `--encrypt` or in a join address. */
  given?: Uint8Array;
  /** Whether to disable encryption if no key is given. */
  insecure: boolean;
  /** Whether gossip is bound to loopback only. */
  isLocal: boolean;
}

/** Gossip key ring with which the agent starts. */
export interface GossipKeys {
  /** Gossip keys, with the primary key first. Empty if gossip is not encrypted. */
  keys: Uint8Array[];
  /** Path of the key ring file; absent without encryption. */
  file?: string;
  /** Whether the key was newly generated, rather than set by the operator or read from the key ring file. */
  isNew: boolean;
}

/**
 * Returns the gossip key ring: the given key as the primary one, followed by the stored keys. Throws an Error that contains the
 * path of the key ring file.
 *
 * If no key is given:
 * - With `insecure`, encryption is disabled, even if there are stored keys. An enrolled node never sets it.
 * - Otherwise, the stored keys are used. If there are none, a key is generated, unless gossip is bound to loopback.
 */
export async function gossipKeys(options: GossipKeyOptions): Promise<GossipKeys> {
  const file = `${options.dataDir}/${KEYRING_FILE}`;
  const kept = await ringFile(options.dataDir).read();
  const { given } = options;
  if (given === undefined && options.insecure) return { keys: [], isNew: false };
  if (given !== undefined) {
    const others = (kept ?? []).filter((key) => !equalBytes(key, given));
    const keys = [given, ...others];
    await writeRing(options.dataDir, keys);
    return { keys, file, isNew: false };
  }
  if (kept !== undefined) return { keys: kept, file, isNew: false };
  if (options.isLocal) return { keys: [], isNew: false };
  const keys = [crypto.getRandomValues(new Uint8Array(KEY_BYTES))];
  await writeRing(options.dataDir, keys);
  return { keys, file, isNew: true };
}

/** Reports whether a data directory contains a gossip key ring. */
export async function hasGossipKeys(dataDir: string): Promise<boolean> {
  return await ringFile(dataDir).read() !== undefined;
}

/** Stores gossip keys that a member has sent, and returns them as a key ring. */
export async function writeGossipKeys(dataDir: string, keys: Uint8Array[]): Promise<GossipKeys> {
  await writeRing(dataDir, keys);
  return { keys, file: `${dataDir}/${KEYRING_FILE}`, isNew: false };
}

function ringFile(dataDir: string): JsonFile<Uint8Array[], string[]> {
  return new JsonFile(`${dataDir}/${KEYRING_FILE}`, {
    title: "the gossip keys",
    onDamage: "throw",
    isPrivate: true,
    maxBytes: MAX_FILE_BYTES,
    decode(stored) {
      if (!Array.isArray(stored) || stored.length === 0) throw new Error("it is not a list of keys");
      return stored.map((key) => parseGossipKey(String(key)));
    },
  });
}

async function writeRing(dataDir: string, keys: readonly Uint8Array[]): Promise<void> {
  await makeDirectory(dataDir);
  await ringFile(dataDir).write(keys.map((key) => key.toBase64()));
}
