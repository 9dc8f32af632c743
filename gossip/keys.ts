import { DecodeError } from "./codec/error.ts";
import { MsgpackReader } from "./codec/msgpack_reader.ts";
import { decodeKeyResponse, encodeKeyRequest } from "./codec/serf_internal.ts";
import { SerfType } from "./codec/serf_messages.ts";
import { equalBytes } from "./codec/text.ts";

/** Maximum number of attempts per step of a key rotation. Retries compensate for lost responses. */
const TRIES = 3;

/** Operations on the gossip keys of a cluster, as `Serf` implements them. */
export interface KeyHolder {
  keys(): Uint8Array[] | undefined;
  installKey(key: Uint8Array, options?: { timeoutMs?: number }): Promise<KeyResult>;
  useKey(key: Uint8Array, options?: { timeoutMs?: number }): Promise<KeyResult>;
  removeKey(key: Uint8Array, options?: { timeoutMs?: number }): Promise<KeyResult>;
}

/** Result of a key rotation, which stops at the first step that fails. */
export interface Rotation {
  /** Whether the rotation is complete: every alive member has the new key and no other. */
  ok: boolean;
  /** The step at which the key rotation ended. */
  step: "install" | "use" | "remove";
  /** Result of the last step of the key rotation that ran. */
  result: KeyResult;
}

/**
 * Rotates the gossip key in three steps: installs the new key on all members, makes it the primary, and
 * removes all other keys. A step starts only after every alive member has completed the previous step, so
 * that alive members can always decrypt each other's messages. To resume an incomplete rotation, call this
 * function again with the same key.
 *
 * Members that are down do not get the new key. Anyone who has the old key can read the new key in transit.
 * Throws an Error if gossip is not encrypted.
 */
export async function rotateKey(
  member: KeyHolder,
  fresh: Uint8Array,
  options: { timeoutMs?: number } = {},
): Promise<Rotation> {
  const insist = async (operate: () => Promise<KeyResult>) => {
    let result = await operate();
    for (let tries = 1; tries < TRIES && !result.ok && result.errors.size === 0; tries++) {
      result = await operate();
    }
    return result;
  };
  if (member.keys() === undefined) throw new Error("Cannot rotate the gossip key: gossip is not encrypted");
  const installed = await insist(() => member.installKey(fresh, options));
  if (!installed.ok) return { ok: false, step: "install", result: installed };
  let result = await insist(() => member.useKey(fresh, options));
  if (!result.ok) return { ok: false, step: "use", result };
  for (const key of member.keys()!) {
    if (equalBytes(key, fresh)) continue;
    result = await insist(() => member.removeKey(key, options));
    if (!result.ok) return { ok: false, step: "remove", result };
  }
  return { ok: true, step: "remove", result };
}

/** Result of an operation on the gossip keys of all members: install, use, remove or list. */
export interface KeyResult {
  /** Whether the key operation succeeded on every alive member. */
  ok: boolean;
  /** Number of members that were alive when the operation on the gossip keys started. */
  members: number;
  answers: number;
  /** Names of the alive members that have not responded. */
  missing: string[];
  /** Error messages by member. */
  errors: Map<string, string>;
  /** For `listKeys`: number of members per installed key (base64). */
  keys: Map<string, number>;
  /** For `listKeys`: number of members per primary key (base64). */
  primaryKeys: Map<string, number>;
}

/** Function that sends a query to all members; see `Serf.query`. */
export type AskForKeys = (name: string, options: {
  payload: Uint8Array;
  timeoutMs?: number;
  signal: AbortSignal;
  onResponse: (from: string, payload: Uint8Array) => void;
}) => Promise<unknown>;

/**
 * Sends a key operation (install, use, remove or list) to all members and collects their responses. Resolves at the timeout, or
 * earlier if all alive members, given as `living`, have responded.
 */
export async function askForKeys(
  ask: AskForKeys,
  options: { living: readonly string[]; operation: string; key: Uint8Array; timeoutMs?: number },
): Promise<KeyResult> {
  const result = emptyKeyResult(options.living);
  const complete = new AbortController();
  await ask(`_serf_${options.operation}`, {
    payload: encodeKeyRequest(options.key),
    timeoutMs: options.timeoutMs,
    signal: complete.signal,
    onResponse(from, payload) {
      noteKeyResponse(result, from, payload);
      if (result.missing.length === 0) queueMicrotask(() => complete.abort());
    },
  });
  return result;
}

/** Returns the initial result of a query about the gossip keys, before any member has responded. */
function emptyKeyResult(living: readonly string[]): KeyResult {
  return {
    ok: false,
    members: living.length,
    answers: 0,
    missing: [...living],
    errors: new Map(),
    keys: new Map(),
    primaryKeys: new Map(),
  };
}

/** Adds one member's response to the result. `payload` starts with its type byte. */
function noteKeyResponse(result: KeyResult, from: string, payload: Uint8Array): void {
  result.answers++;
  result.missing = result.missing.filter((name) => name !== from);
  try {
    if (payload[0] !== SerfType.keyResponse) {
      throw new DecodeError("key response", `type ${payload[0]} is not a key response`);
    }
    const response = decodeKeyResponse(new MsgpackReader().reset(payload, 1));
    if (!response.result) result.errors.set(from, response.message);
    for (const key of response.keys) result.keys.set(key, (result.keys.get(key) ?? 0) + 1);
    const { primaryKey } = response;
    if (primaryKey !== "") result.primaryKeys.set(primaryKey, (result.primaryKeys.get(primaryKey) ?? 0) + 1);
  } catch (error) {
    if (!(error instanceof DecodeError)) throw error;
    result.errors.set(from, error.message);
  }
  result.ok = result.errors.size === 0 && result.missing.length === 0;
}
