import { DecodeError } from "../codec/error.ts";
import { type Keyring, KeyringError } from "../codec/keyring.ts";
import { MsgpackReader } from "../codec/msgpack_reader.ts";
import { decodeKeyRequest, encodeKeyResponse, type KeyResponse } from "../codec/serf_internal.ts";
import { openRing, publicOf, sealRing } from "../codec/sealed_ring.ts";
import { MAX_TIME, SerfType } from "../codec/serf_messages.ts";
import { type KeyringState, X25519_BYTES } from "../codec/serf_push_pull.ts";
import type { Tags } from "../codec/tags.ts";
import { equalBytes } from "../codec/text.ts";
import type { Random } from "../random.ts";

/** Operations on the gossip keys of all members, each performed by a query. */
export type KeyOperation = "install-key" | "use-key" | "remove-key" | "list-keys";

/**
 * Name of the tag in which a node announces its public key (base64url), so that others can encrypt a key ring for it.
 */
const REJOIN_TAG = "rejoin";
/** Maximum version of a key ring. A ring with a higher version is not adopted from a push/pull. */
const MAX_VERSION = MAX_TIME - 2 ** 20;
/** Capacity of the token bucket that rate-limits the encryption of key rings for nodes that missed a rotation. */
const SEAL_BURST = 16;
/** Refill interval of the token bucket with capacity {@linkcode SEAL_BURST}, milliseconds per token. */
const SEAL_REFILL_MS = 1_000;

/** Persistent state of the {@linkcode KeyManager}, besides the key ring. */
export interface KeyMemory {
  /** Version of the key ring, increased by each key operation. If two nodes have different rings, the higher version wins. */
  version: number;
  /** X25519 private key, which decrypts key rings that others encrypt for this node. */
  secret: Uint8Array;
  /** Public keys of absent (failed or removed) members, by name. */
  absentKeys: ReadonlyMap<string, Uint8Array>;
}

/** Options for {@linkcode KeyManager}. */
export interface KeyManagerOptions {
  keyring: Keyring | undefined;
  memory?: KeyMemory;
  random: Random;
  /** Maximum number of stored public keys of absent members. */
  remembered: number;
  failed(): Iterable<{ name: string; tags: Tags }>;
  /** Called with the keys after each change, to persist them. */
  changed(keys: Uint8Array[]): void;
}

/**
 * Maintains the key ring through key queries and push/pulls with Hypercore members.
 *
 * Also allows a node that missed a key rotation to rejoin. That node sends its name, encrypted with a removed key. The response
 * contains the current key ring, encrypted for the public key that the node announced while it was a member. A removed key alone is
 * therefore not sufficient to join.
 */
export class KeyManager {
  readonly #keyring: Keyring | undefined;
  readonly #options: KeyManagerOptions;
  readonly #secret: Uint8Array;
  /**
   * Public keys of members that have been removed from the member list, by name. Some were received from other nodes, so this node
   * may never have known the member.
   */
  readonly #absentKeys: Map<string, Uint8Array>;
  /** Names of pruned members. Their public keys are not accepted from other members. */
  readonly #pruned = new Set<string>();
  /** Number of key rings that this node has encrypted for members that missed a key rotation. */
  sealed = 0;
  /** Number of key rings accepted from other members. */
  taken = 0;
  #version: number;
  #publicKey: string | undefined;
  #seals = SEAL_BURST;
  #sealsAtMs = 0;

  constructor(options: KeyManagerOptions) {
    this.#options = options;
    this.#keyring = options.keyring;
    this.#version = options.memory?.version ?? 0;
    this.#secret = options.memory?.secret ?? options.random.bytes(X25519_BYTES);
    this.#absentKeys = new Map(options.memory?.absentKeys);
  }

  /** Whether gossip is encrypted. */
  get encrypted(): boolean {
    return this.#keyring !== undefined;
  }

  /** State to persist; undefined without a key ring. */
  get memory(): KeyMemory | undefined {
    return this.#keyring && { version: this.#version, secret: this.#secret, absentKeys: this.absentKeys() };
  }

  /**
   * Returns the public keys of failed and removed members, by name. {@linkcode KeyManagerOptions.remembered} limits their number.
   */
  absentKeys(): ReadonlyMap<string, Uint8Array> {
    const { failed, remembered } = this.#options;
    const all = new Map(this.#absentKeys);
    if (this.#keyring === undefined) return all;
    for (const member of failed()) {
      const publicKey = publicKeyIn(member.tags);
      if (publicKey !== undefined && all.size < remembered) all.set(member.name, publicKey);
    }
    return all;
  }

  /** Stores the public key of an absent member, received from another member. */
  learn(name: string, publicKey: Uint8Array): void {
    if (publicKey.length === X25519_BYTES && !this.#pruned.has(name)) this.#keep(name, publicKey);
  }

  /** Deletes the public key of a pruned member. If other members send this key, it is ignored. */
  forget(name: string): void {
    this.#absentKeys.delete(name);
    this.#pruned.add(name);
    if (this.#pruned.size > this.#options.remembered) {
      const [oldest] = this.#pruned;
      this.#pruned.delete(oldest);
    }
  }

  /**
   * Handles a member that has joined: deletes its stored public key, because its tags contain the current one. If the member was
   * pruned, its public key is accepted from other members again.
   */
  arrived(name: string): void {
    if (this.#absentKeys.size > 0) this.#absentKeys.delete(name);
    if (this.#pruned.size > 0) this.#pruned.delete(name);
  }

  #keep(name: string, publicKey: Uint8Array): void {
    if (this.#keyring === undefined) return;
    this.#absentKeys.delete(name);
    this.#absentKeys.set(name, publicKey);
    if (this.#absentKeys.size > this.#options.remembered) {
      const [oldest] = this.#absentKeys.keys();
      this.#absentKeys.delete(oldest);
    }
  }

  /** Returns `tags` with this node's public key added. If gossip is not encrypted, returns them unchanged. */
  withPublicKey(tags: Tags): Tags {
    if (this.#keyring === undefined) return tags;
    this.#publicKey ??= publicOf(this.#secret).toBase64({ alphabet: "base64url", omitPadding: true });
    return new Map([...tags, [REJOIN_TAG, this.#publicKey]]);
  }

  /** Number of stored public keys of members that have been removed from the member list. */
  get remembered(): number {
    return this.#absentKeys.size;
  }

  /**
   * Stores the public key of a failed member that has been removed from the member list. The member can then still rejoin after a
   * key rotation.
   */
  remember(member: { name: string; tags: Tags }): void {
    const publicKey = publicKeyIn(member.tags);
    if (publicKey !== undefined && !this.#pruned.has(member.name)) this.#keep(member.name, publicKey);
  }

  /**
   * Returns the key ring for push/pulls with Hypercore members; undefined before the first key operation.
   * Must only be sent encrypted.
   */
  state(): KeyringState | undefined {
    if (this.#keyring === undefined || this.#version === 0) return undefined;
    return this.#state(this.#keyring);
  }

  /**
   * Merges a peer's key ring. If the peer's ring is newer, this node has missed a rotation and adopts the ring. Otherwise only the
   * ring's removed keys are stored.
   */
  merge(state: KeyringState): void {
    if (this.#isNewer(state)) this.#replace(state);
    else this.#rememberRetired(state);
  }

  /**
   * Replaces the key ring of this node only. Also deletes all previously removed keys and the public keys of absent members, so
   * that a node that has only old keys cannot rejoin. Throws {@linkcode KeyringError} if a key is invalid.
   */
  reset(keys: readonly Uint8Array[]): void {
    const keyring = this.#keyring;
    if (keyring === undefined) throw new KeyringError("gossip is not encrypted");
    keyring.replace(keys);
    keyring.forgetRetired();
    this.#absentKeys.clear();
    this.#version = Math.min(MAX_VERSION, this.#version + 1);
    this.#options.changed(keyring.keys());
  }

  #rememberRetired(state: KeyringState): void {
    try {
      this.#keyring?.retire(state.retired);
    } catch (error) {
      if (!(error instanceof KeyringError)) throw error; // A key is invalid.
    }
  }

  /**
   * Returns the key ring, encrypted for a member that used a removed key. Undefined if the member's public key is unknown or
   * invalid, or if the rate limit is exceeded.
   */
  sealFor(
    name: string,
    options: { member: { tags: Tags } | undefined; nowMs: number },
  ): Uint8Array | undefined {
    const to = (options.member && publicKeyIn(options.member.tags)) ?? this.#absentKeys.get(name);
    if (this.#keyring === undefined || to === undefined || !this.#maySeal(options.nowMs)) return undefined;
    this.sealed++;
    try {
      return sealRing(this.#state(this.#keyring), { to, secret: this.#secret, random: this.#options.random });
    } catch {
      return undefined; // The public key is invalid.
    }
  }

  #state(keyring: Keyring): KeyringState {
    return { version: this.#version, keys: keyring.keys(), retired: keyring.retired() };
  }

  #maySeal(nowMs: number): boolean {
    this.#seals = Math.min(SEAL_BURST, this.#seals + Math.max(0, nowMs - this.#sealsAtMs) / SEAL_REFILL_MS);
    this.#sealsAtMs = nowMs;
    if (this.#seals < 1) return false;
    this.#seals--;
    return true;
  }

  /**
   * Decrypts a key ring that was encrypted for this node, and adopts it. Returns true if the keys changed. Throws
   * {@linkcode DecodeError} if the ring cannot be decrypted.
   *
   * `byRetiredKey`: whether the message that contained the ring was encrypted with a removed key. If so, the ring is adopted only
   * if it is newer than the current one, and an unknown sender also causes a {@linkcode DecodeError}.
   */
  open(
    sealed: Uint8Array,
    options: { byRetiredKey: boolean; name: string; member: { tags: Tags } | undefined },
  ): boolean {
    if (this.#keyring === undefined) return false;
    const { ring, from } = openRing(sealed, this.#secret);
    if (options.byRetiredKey) {
      const publicKey = (options.member && publicKeyIn(options.member.tags)) ??
        this.#absentKeys.get(options.name);
      if (publicKey === undefined || !equalBytes(publicKey, from)) {
        throw new DecodeError("key ring", "a stranger sealed it");
      }
      if (!this.#isNewer(ring)) return false;
    }
    return this.#replace(ring);
  }

  #isNewer(state: KeyringState): boolean {
    if (this.#keyring === undefined || state.version > MAX_VERSION || state.keys.length === 0) return false;
    if (state.version !== this.#version) return state.version > this.#version;
    // Tie-break that makes all nodes choose the same ring: two partitions may have reached the same version with different keys.
    return compareBytes(state.keys[0], this.#keyring.primary) > 0;
  }

  #replace(state: KeyringState): boolean {
    const keyring = this.#keyring!;
    const before = keyring.keys();
    try {
      keyring.replace(state.keys);
    } catch (error) {
      if (error instanceof KeyringError) return false; // Invalid ring: keep the current one.
      throw error;
    }
    this.#rememberRetired(state);
    this.#version = Math.max(this.#version, Math.min(state.version, MAX_VERSION));
    this.taken++;
    this.#options.changed(keyring.keys());
    return !sameKeys(before, keyring.keys());
  }

  /** Performs the operation that a key query requests. Returns the encoded response, of at most `limit` bytes. */
  handle(operation: KeyOperation, query: { payload: Uint8Array; ltime: number; limit: number }): Uint8Array {
    const response = this.#apply(operation, query.payload, query.ltime);
    let encoded = encodeKeyResponse(response);
    while (encoded.length > query.limit && response.keys.length > 0) {
      response.keys.pop();
      response.message = "truncated key list response";
      encoded = encodeKeyResponse(response);
    }
    return encoded;
  }

  #apply(operation: KeyOperation, payload: Uint8Array, ltime: number): KeyResponse {
    const refuse = (message: string): KeyResponse => ({ result: false, message, keys: [], primaryKey: "" });
    const keyring = this.#keyring;
    if (keyring === undefined) return refuse("No keyring to modify (encryption not enabled)");
    try {
      if (operation === "list-keys") {
        return {
          result: true,
          message: "",
          keys: keyring.keys().map((key) => key.toBase64()),
          primaryKey: keyring.primary.toBase64(),
        };
      }
      if (payload[0] !== SerfType.keyRequest) return refuse("the query holds no key request");
      const key = decodeKeyRequest(new MsgpackReader().reset(payload, 1));
      const before = keyring.keys();
      if (operation === "install-key") keyring.install(key);
      else if (operation === "use-key") keyring.use(key);
      else keyring.remove(key);
      this.#noteChange(before, ltime);
      return { result: true, message: "", keys: [], primaryKey: "" };
    } catch (error) {
      if (error instanceof KeyringError || error instanceof DecodeError) return refuse(error.message);
      throw error;
    }
  }

  #noteChange(before: readonly Uint8Array[], ltime: number): void {
    // Lamport times start again at 1 after a restart of the whole cluster, but the version must always
    // increase.
    this.#version = Math.min(MAX_VERSION, Math.max(this.#version + 1, ltime));
    const after = this.#keyring!.keys();
    if (!sameKeys(before, after)) this.#options.changed(after);
  }
}

function publicKeyIn(tags: Tags): Uint8Array | undefined {
  const text = tags.get(REJOIN_TAG);
  if (text === undefined || !/^[A-Za-z0-9_-]{43}$/.test(text)) return undefined;
  return Uint8Array.fromBase64(text, { alphabet: "base64url" });
}

function sameKeys(a: readonly Uint8Array[], b: readonly Uint8Array[]): boolean {
  return a.length === b.length && a.every((key, i) => equalBytes(key, b[i]));
}

function compareBytes(a: Uint8Array, b: Uint8Array): number {
  for (let i = 0; i < Math.min(a.length, b.length); i++) if (a[i] !== b[i]) return a[i] - b[i];
  return a.length - b.length;
}
