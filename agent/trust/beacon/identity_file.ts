import { dirname } from "node:path";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { ignoreMissing, makeDirectory, requirePrivate, writeAtomically } from "../../../runtime/lib/files.ts";
import { parseCanonical } from "../../../runtime/lib/json.ts";
import { normalizePem } from "../../../runtime/lib/text_files/credentials.ts";
import { decodeText } from "../../../runtime/lib/text_files/decode.ts";
import {
  type NodeIdentity,
  nodeIdOf,
  parseRotations,
  PrivateKey,
  rotate,
  type RotationRecord,
  rotationText,
  type SigningContext,
  verifyClaim,
} from "./identity.ts";

/** Name of the identity file in the data directory. */
export const IDENTITY_FILE = "identity.key";
/** Maximum size of an identity file, in bytes. Large enough for a key with the maximum number of rotations. */
export const MAX_IDENTITY_BYTES = 131_072;

const NONE = "there is none; the agent makes it when it first starts";
const BEGIN_ROTATIONS = "-----BEGIN HYPERCORE ROTATIONS-----\n";
const END_ROTATIONS = "-----END HYPERCORE ROTATIONS-----\n";

/** An identity whose key can be rotated while in use. */
export interface RotatableIdentity extends NodeIdentity {
  /**
   * Replaces the node's key with a new key that is signed by the old key. Throws an Error with the reason on
   * failure.
   */
  rotate(nowMs: number): Promise<void>;
}

/** Identity of a running agent. A rotation takes effect for all users of this object. */
export class LiveIdentity implements RotatableIdentity {
  #current: FileIdentity;
  readonly path: string;

  private constructor(current: FileIdentity, path: string) {
    this.#current = current;
    this.path = path;
  }

  /** Loads or creates the identity file. Throws an Error with the file's path on failure. */
  static async open(path: string): Promise<LiveIdentity> {
    return new LiveIdentity(await loadIdentity(path), path);
  }

  get nodeId(): string {
    return this.#current.nodeId;
  }

  get publicKey(): Uint8Array {
    return this.#current.publicKey;
  }

  get rotations(): readonly RotationRecord[] {
    return this.#current.rotations;
  }

  sign(context: SigningContext, bytes: Uint8Array): Uint8Array<ArrayBuffer> {
    return this.#current.sign(context, bytes);
  }

  /**
   * Rotates the key in the identity file, then switches to the new key. The new key is signed with the key
   * from the file rather than the key in memory, because another process may have rotated the key in the
   * meantime.
   */
  async rotate(nowMs: number): Promise<void> {
    this.#current = await rotateIdentity(this.path, { nowMs, nodeId: this.nodeId });
  }
}

/** Content of an identity file. Immutable: a rotation returns a new object. */
export class FileIdentity implements NodeIdentity {
  readonly #key: PrivateKey;

  constructor(key: PrivateKey, readonly nodeId: string, readonly rotations: readonly RotationRecord[]) {
    this.#key = key;
  }

  get publicKey(): Uint8Array {
    return this.#key.publicKey;
  }

  sign(...[context, bytes]: Parameters<NodeIdentity["sign"]>): Uint8Array<ArrayBuffer> {
    return this.#key.sign(context, bytes);
  }

  /** Returns a copy of this identity, rotated to the key `next`. Throws an Error if the maximum number of rotations is reached. */
  rotated(next: PrivateKey, nowMs: number): FileIdentity {
    const record = rotate(this, { current: this.#key, next, nowMs });
    return new FileIdentity(next, this.nodeId, [...this.rotations, record]);
  }

  /**
   * Returns the content of the identity file: the private key in PEM, readable by openssl, followed by the
   * records of the key rotations.
   */
  text(): string {
    const rotations = this.rotations.map((each) => `${rotationText(each)}\n`).join(
      "",
    );
    return this.#key.pem() + (rotations === "" ? "" : BEGIN_ROTATIONS + rotations + END_ROTATIONS);
  }

  /**
   * Parses an identity file that was written by {@linkcode FileIdentity.text} or openssl. Throws an Error with the reason if it is
   * invalid.
   */
  static parse(text: string): FileIdentity {
    const [pem, rest] = text.split(BEGIN_ROTATIONS, 2);
    const key = PrivateKey.fromPem(pem);
    if (rest !== undefined && !rest.endsWith(END_ROTATIONS)) throw new Error("its rotations are cut off");
    const lines = rest === undefined ? [] : rest.slice(0, -END_ROTATIONS.length).split("\n").slice(0, -1);
    const parsed = parseRotations(lines.map((line) => {
      const read = parseCanonical(line);
      if ("reason" in read) throw new Error(`a rotation cannot be read: ${read.reason}`);
      return read.value;
    }));
    if ("reason" in parsed) throw new Error(parsed.reason);
    const { rotations } = parsed;
    const nodeId = rotations.length === 0 ? nodeIdOf(key.publicKey) : rotations[0].node_id;
    const identity = new FileIdentity(key, nodeId, rotations);
    const verdict = verifyClaim(identity);
    if ("reason" in verdict) throw new Error(verdict.reason);
    return identity;
  }
}

/**
 * Loads the identity file, or creates it with mode 0600. Agents that start concurrently get the same identity. Throws an Error with
 * the file's path if the content is invalid, if other users can access the file, or if its owner is neither this user nor root.
 */
export async function loadIdentity(path: string): Promise<FileIdentity> {
  try {
    return await readIdentity(path) ?? await makeIdentity(path);
  } catch (error) {
    throw failure("load", path, error);
  }
}

/**
 * Rotates the key in the identity file atomically. Concurrent rotations are serialized. If `nodeId` is set, the file must contain
 * the identity of that node. On failure, throws an Error with the file's path.
 */
export async function rotateIdentity(
  path: string,
  options: { nowMs: number; nodeId?: string },
): Promise<FileIdentity> {
  try {
    using _lock = await lockFile(path);
    const current = await readIdentity(path);
    if (current === undefined) throw new Error(NONE);
    if (options.nodeId !== undefined && current.nodeId !== options.nodeId) {
      throw new Error(`it now belongs to node ${current.nodeId}; restart the agent`);
    }
    const next = current.rotated(PrivateKey.generate(), options.nowMs);
    await writeAtomically(path, next.text());
    return next;
  } catch (error) {
    throw failure("rotate", path, error);
  }
}

/** Reads an identity file; undefined if it does not exist. Throws an Error with the reason if the file is invalid. */
export async function readIdentity(path: string): Promise<FileIdentity | undefined> {
  const before = await Deno.lstat(path).catch(ignoreMissing);
  if (before === undefined) return undefined;
  // Check the file type before opening, because opening a pipe would block.
  if (!before.isFile) throw new Error("it is not a regular file");
  using file = await Deno.open(path);
  const info = await file.stat();
  if (info.ino !== before.ino || info.dev !== before.dev) {
    throw new Error("somebody replaced it while it was read");
  }
  requirePrivate(info);
  if (info.uid !== Deno.uid() && info.uid !== 0) throw new Error("it belongs to another user");
  if (info.size > MAX_IDENTITY_BYTES) throw new Error(`it is larger than ${MAX_IDENTITY_BYTES} bytes`);
  return FileIdentity.parse(normalizePem(decodeText(await new Response(file.readable).bytes())));
}

/**
 * Creates an identity file and returns the identity. If another process has created the file first, returns the identity in that
 * file.
 */
async function makeIdentity(path: string): Promise<FileIdentity> {
  await makeDirectory(dirname(path));
  const key = PrivateKey.generate();
  const identity = new FileIdentity(key, nodeIdOf(key.publicKey), []);
  try {
    await writeAtomically(path, identity.text(), { createNew: true });
    return identity;
  } catch (error) {
    if (!(error instanceof Deno.errors.AlreadyExists)) throw error;
    const winner = await readIdentity(path);
    if (winner === undefined) throw error;
    return winner;
  }
}

/** Locks the identity file. If a concurrent rotation has replaced the file in the meantime, locks the new file. */
async function lockFile(path: string): Promise<Disposable> {
  for (;;) {
    if (!(await Deno.lstat(path)).isFile) throw new Error("it is not a regular file");
    const file = await Deno.open(path);
    try {
      await file.lock(true);
      const [held, named] = [await file.stat(), await Deno.lstat(path)];
      if (held.ino === named.ino && held.dev === named.dev) return file;
    } catch (error) {
      file.close();
      throw error;
    }
    file.close();
  }
}

function failure(action: string, path: string, error: unknown): Error {
  const reason = error instanceof Deno.errors.NotFound ? NONE : reasonOf(error);
  return new Error(`Cannot ${action} the identity "${path}": ${reason}`, { cause: error });
}
