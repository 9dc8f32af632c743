import { crc32 } from "node:zlib";
import { elementAt } from "../../runtime/lib/elements.ts";
import { equalBytes, hashBytes, NO_BYTES, sameBytes, utf8 } from "../codec/text.ts";
import type { MsgpackReader } from "../codec/msgpack_reader.ts";
import { decodeUserEvent, type UserEventMessage } from "../codec/serf_messages.ts";
import { encodeSlot, type EventSlot, type KnownSlots } from "../codec/serf_push_pull.ts";
import { asUser } from "./broadcasts.ts";
import { LamportClock } from "./lamport.ts";
import type { DedupVerdict } from "./query_log.ts";

/**
 * Maximum number of user events per Lamport time that are stored in full, so that they can be sent in
 * exchanges of full state (push/pull). For each further event, only a digest is stored, for deduplication.
 */
export const MAX_EVENTS_PER_TIME = 256;
/**
 * Maximum total number of event digests; events beyond it are dropped. Sufficient for thousands of nodes that start at
 * once.
 */
export const MAX_EVENT_DIGESTS = 16_384;

/** Events with the same Lamport time. */
interface Slot extends EventSlot {
  /**
   * Hashes of the events' payloads. They speed up deduplication when a slot has hundreds of events, such as the first events of
   * nodes that start at the same time.
   */
  hashes: number[];
  /**
   * Digests of the events that are not stored in full: transient events, and events beyond {@linkcode
   * MAX_EVENTS_PER_TIME}.
   */
  digests?: Set<number>;
}

/** Deduplicates recent user events by Lamport time. */
export class UserEvents {
  readonly clock = new LamportClock();
  /** Minimum Lamport time. Older events are not delivered. */
  minTime = 0;
  readonly #slots: (Slot | undefined)[];
  readonly #common: Pick<EventCache, "bytes"> | undefined;
  readonly #transient: readonly string[];
  #digests = 0;

  /**
   * `slots` is the number of recent Lamport times for which user events are remembered. `common` is an
   * optional interning cache for byte strings, shared by several gossip nodes in one process. `transient`
   * names the events that the method {@linkcode slots} omits from a full state exchange.
   */
  constructor(
    slots: number,
    { common, transient = [] }: { common?: Pick<EventCache, "bytes">; transient?: readonly string[] } = {},
  ) {
    this.#common = common;
    this.#transient = transient;
    this.#slots = new Array(slots).fill(undefined);
  }

  /** Checks whether an event is new, and stores it if so. */
  accept(message: UserEventMessage): DedupVerdict {
    if (!this.clock.witness(message.ltime) || message.ltime < this.minTime) return "known";
    const size = this.#slots.length;
    if (this.clock.time > size && message.ltime < this.clock.time - size) return "known";
    const index = message.ltime % size;
    let slot = this.#slots[index];
    if (slot === undefined || slot.ltime !== message.ltime) {
      if (slot !== undefined && slot.ltime > message.ltime) return "known";
      this.#digests -= slot?.digests?.size ?? 0;
      slot = { ltime: message.ltime, events: [], hashes: [] };
      this.#slots[index] = slot;
    }
    const payload = message.payload ?? NO_BYTES;
    const hash = hashBytes(payload, 0, payload.length);
    const { events, hashes } = slot;
    for (let at = hashes.indexOf(hash); at >= 0; at = hashes.indexOf(hash, at + 1)) {
      const known = elementAt(events, at);
      if (known.name === message.name && equalBytes(known.payload ?? NO_BYTES, payload)) return "known";
    }
    if (events.length >= MAX_EVENTS_PER_TIME || this.#transient.includes(message.name)) {
      return this.#acceptDigest(slot, digestOf(message.name, payload));
    }
    slot.encoded = undefined;
    hashes.push(hash);
    events.push({ name: message.name, payload: message.payload });
    return "new";
  }

  #acceptDigest(slot: Slot, digest: number): DedupVerdict {
    slot.digests ??= new Set();
    if (slot.digests.has(digest)) return "known";
    if (this.#digests >= MAX_EVENT_DIGESTS) return "too-many";
    slot.digests.add(digest);
    this.#digests++;
    return "new";
  }

  /** Returns the events for a push/pull, grouped by Lamport time. Caches each encoded group until it changes. */
  slots(): EventSlot[] {
    const slots = this.#slots.filter((slot): slot is Slot => Boolean(slot?.events.length));
    for (const slot of slots) {
      if (slot.encoded !== undefined) continue;
      const encoded = encodeSlot(inOrder(slot)).slice();
      slot.encoded = this.#common?.bytes(encoded) ?? encoded;
    }
    return slots;
  }

  /**
   * Returns a cursor that lets the decoder of a peer's state skip the user events that this node already has.
   * Events are grouped into slots by Lamport time, and all nodes send the slots in the same order. The cursor
   * skips a received slot if its bytes equal those of this node's next slot.
   */
  known(): KnownSlots {
    const slots = this.#slots;
    let at = 0;
    return {
      skip(reader: MsgpackReader): boolean {
        while (at < slots.length && !slots[at]?.events.length) at++;
        const encoded = slots[at]?.encoded;
        if (encoded === undefined || reader.at + encoded.length > reader.end) return false;
        if (!sameBytes(encoded, reader.bytes, reader.at, reader.at + encoded.length)) return false;
        reader.at += encoded.length;
        at++;
        return true;
      },
      passed: (ltime) => at = ltime % slots.length + 1,
    };
  }
}

/** Returns a 53-bit hash of an event. Not cryptographic: a sender can produce collisions. */
function digestOf(name: string, payload: Uint8Array): number {
  const text = utf8(name);
  const hash = hashBytes(text, 0, text.length) ^ hashBytes(payload, 0, payload.length);
  return crc32(payload) * 0x20_0000 + (hash & 0x1f_ffff);
}

/**
 * Sorts the user events that share a Lamport time, so that their encoding does not depend on the order in
 * which they arrived.
 */
function inOrder({ ltime, events, hashes }: Slot): EventSlot {
  if (events.length < 2) return { ltime, events };
  const order = [...events.keys()].sort((a, b) =>
    elementAt(hashes, a) - elementAt(hashes, b) ||
    (elementAt(events, a).name < elementAt(events, b).name ? -1 : 1)
  );
  return { ltime, events: order.map((at) => elementAt(events, at)) };
}

/** User event received by this node, or sent by it. */
export interface IncomingEvent {
  readonly message: UserEventMessage;
  /** The event as a memberlist user message, for forwarding. Absent if it arrived in a push/pull. */
  readonly queued?: Uint8Array;
}

/** User event that arrived by gossip, not in a push/pull. Immutable. */
export type ReceivedEvent = Required<IncomingEvent>;

/** Cache of user events, shared by all gossip nodes in one process, as in a simulation. */
export interface EventCache {
  /** Returns the cached event whose encoding equals `bytes` from `start` (its Serf type byte) to `end`. */
  get(bytes: Uint8Array, start: number, end: number): ReceivedEvent | undefined;
  add(event: ReceivedEvent): void;
  /** Returns the event with its payload interned, to save memory. */
  shared(message: UserEventMessage): UserEventMessage;
  /** Interns a byte string: returns an equal cached one if there is one, otherwise `bytes`. The result must not be modified. */
  bytes(bytes: Uint8Array): Uint8Array;
}

/**
 * Returns the user event in `bytes` from `start` (its Serf type byte) to `end`. Decodes it only if it is not cached. The reader
 * must be positioned after the type byte. Throws `DecodeError`.
 */
export function receivedEvent(
  cache: EventCache | undefined,
  reader: MsgpackReader,
  { bytes, start, end }: { bytes: Uint8Array; start: number; end: number },
): ReceivedEvent {
  const known = cache?.get(bytes, start, end);
  if (known !== undefined) return known;
  const event = { message: decodeUserEvent(reader), queued: asUser(bytes, start, end) };
  cache?.add(event);
  return event;
}
