import { Endpoint } from "../endpoint.ts";
import { type CommonFields, decodeAlive, encodeAlive, encodeState } from "./messages.ts";
import { createStringCache, MsgpackReader, type StringCache } from "./msgpack_reader.ts";
import { decodeTags, type Tags } from "./tags.ts";
import { equalBytes, hashBytes, NO_BYTES, sameBytes } from "./text.ts";
import { type Alive, NodeState, type PushPullNode } from "./types.ts";

/** Default number of slots in each of the cache's two lookup tables; a power of two. */
const CACHE_SLOTS = 2_048;

/** Size of a memory block that several short records share, in bytes. */
const BLOCK_BYTES = 4_096;

/**
 * Decoded alive message, by which a node announces itself. Immutable, so that several gossip nodes in one
 * process can share it. While the node is alive, this also serves as its entry when two nodes exchange their
 * full states (push/pull).
 */
export class AliveRecord implements PushPullNode {
  readonly state: typeof NodeState.alive = NodeState.alive;
  #stateEntry: Uint8Array | undefined;
  #tags: Tags | undefined;
  #versions: readonly number[] | undefined;

  constructor(
    readonly node: string,
    readonly endpoint: Endpoint,
    readonly meta: Uint8Array,
    /** Protocol versions (minimum, maximum, current) of memberlist, then of Serf. Empty if the node sent none. */
    readonly vsn: Uint8Array,
    readonly incarnation: number,
    /** The encoded alive message, with its type byte. */
    readonly encoded: Uint8Array,
  ) {}

  get addr(): Uint8Array {
    return this.endpoint.addr;
  }

  get port(): number {
    return this.endpoint.port;
  }

  /** The node's encoded push/pull entry, with the state `alive`. */
  get stateEntry(): Uint8Array {
    return this.#stateEntry ??= encodeState(this);
  }

  /** Tags of the node, decoded from its meta data on first use. */
  get tags(): Tags {
    return this.#tags ??= decodeTags(this.meta);
  }

  /**
   * The memberlist and Serf protocol versions that the node supports ({@linkcode vsn}), as an array of
   * numbers.
   */
  get versions(): readonly number[] {
    return this.#versions ??= [...this.vsn];
  }
}

/**
 * Bounded cache of decoded alive messages, keyed by their encoded bytes, to avoid decoding repeated messages. The cache is
 * direct-mapped: a new record evicts the record in its slot. Usually each gossip node has its own cache; in simulations, all nodes
 * in a process share one.
 */
export class AliveCache {
  /** Interning cache for short strings, shared by the msgpack readers of the gossip nodes that use this cache. */
  readonly strings: StringCache = createStringCache();
  readonly #alive: (AliveRecord | undefined)[];
  readonly #states: (AliveRecord | undefined)[];
  readonly #mask: number;
  readonly #reader = new MsgpackReader({ strings: this.strings });
  /**
   * The meta data and protocol versions of the most recently decoded alive message. Later messages with equal
   * values reuse these arrays to save memory.
   */
  #common: CommonFields = { meta: NO_BYTES, vsn: NO_BYTES };
  #block = NO_BYTES;
  #blockUsed = 0;

  /**
   * `slots`: number of slots per lookup table, a power of two. Increase it if thousands of gossip nodes in one process share the
   * cache.
   */
  constructor(options: { slots?: number } = {}) {
    const slots = options.slots ?? CACHE_SLOTS;
    this.#alive = new Array(slots).fill(undefined);
    this.#states = new Array(slots).fill(undefined);
    this.#mask = slots - 1;
  }

  /**
   * Returns the alive message in `bytes`, from its type byte at `start` to `end`. Decodes it only on a cache miss.
   * Throws `DecodeError`.
   */
  fromAlive(bytes: Uint8Array, start: number, end: number): AliveRecord {
    const slot = hashBytes(bytes, start, end) & this.#mask;
    const known = this.#alive[slot];
    if (known !== undefined && sameBytes(known.encoded, bytes, start, end)) return known;
    const own = this.#keep(bytes, start, end);
    const message = decodeAlive(this.#reader.reset(own, 1), this.#common);
    const encoded = encodeAlive(message);
    // Cache the message in its re-encoded form if that differs from the received bytes. Re-encoding drops
    // unknown fields, so they are neither stored nor forwarded.
    if (!equalBytes(encoded, own)) return this.of(message);
    return this.#alive[slot] = this.#make(message, own);
  }

  /** Copies bytes into a shared memory block, to avoid one allocation per record. */
  #keep(bytes: Uint8Array, start: number, end: number): Uint8Array {
    const length = end - start;
    if (length > BLOCK_BYTES / 8) return bytes.slice(start, end);
    if (this.#blockUsed + length > this.#block.length) {
      this.#block = new Uint8Array(BLOCK_BYTES);
      this.#blockUsed = 0;
    }
    const out = this.#block.subarray(this.#blockUsed, this.#blockUsed + length);
    this.#blockUsed += length;
    for (let i = 0, at = start; i < length; i++, at++) out[i] = bytes[at] ?? 0;
    return out;
  }

  /**
   * Looks up a node's entry from a push/pull message by its encoded bytes. Returns the cached, already
   * decoded entry, if there is one.
   */
  fromState(bytes: Uint8Array, start: number, end: number): AliveRecord | undefined {
    const known = this.#states[hashBytes(bytes, start, end) & this.#mask];
    return known !== undefined && sameBytes(known.stateEntry, bytes, start, end) ? known : undefined;
  }

  /**
   * Returns the cached record of an alive message. On a cache miss, creates the record and caches it. If `message` is an
   * {@linkcode AliveRecord}, returns it unchanged.
   */
  of(message: Alive): AliveRecord {
    if (message instanceof AliveRecord) return message;
    const encoded = encodeAlive(message);
    const slot = hashBytes(encoded, 0, encoded.length) & this.#mask;
    let aliveRecord = this.#alive[slot];
    if (aliveRecord === undefined || !equalBytes(aliveRecord.encoded, encoded)) {
      const own = this.#keep(encoded, 0, encoded.length);
      this.#alive[slot] = aliveRecord = this.#make(
        decodeAlive(this.#reader.reset(own, 1), this.#common),
        own,
      );
    }
    const { stateEntry } = aliveRecord;
    this.#states[hashBytes(stateEntry, 0, stateEntry.length) & this.#mask] = aliveRecord;
    return aliveRecord;
  }

  /** Creates the cache record for a decoded alive message. `message` may share memory with `encoded`. */
  #make(message: Alive, encoded: Uint8Array): AliveRecord {
    const { node, addr, port, meta, vsn, incarnation } = message;
    this.#common.meta = meta;
    this.#common.vsn = vsn;
    return new AliveRecord(node, new Endpoint(addr, port), meta, vsn, incarnation, encoded);
  }
}
