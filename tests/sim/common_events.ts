import type { UserEventMessage } from "../../gossip/codec/serf_messages.ts";
import { equalBytes, hashBytes } from "../../gossip/codec/text.ts";
import type { EventCache, ReceivedEvent } from "../../gossip/serf/user_events.ts";
import { isQueued, messageHash } from "../../gossip/serf/seen.ts";

/** Number of slots of the cache: a power of two, and several times the events in flight in a busy cluster. */
const COMMON_SLOTS = 8_192;

/**
 * Cache of user events for all cores of a process, so that equal events are decoded and stored once.
 * Direct-mapped and therefore bounded: a new event evicts the one in its slot.
 */
export class CommonEvents implements EventCache {
  readonly #slots: (ReceivedEvent | undefined)[] = new Array(COMMON_SLOTS).fill(undefined);
  readonly #bytes: (Uint8Array | undefined)[] = new Array(COMMON_SLOTS).fill(undefined);

  get(bytes: Uint8Array, start: number, end: number): ReceivedEvent | undefined {
    const known = this.#slots[messageHash(bytes, start, end) & (COMMON_SLOTS - 1)];
    return known !== undefined && isQueued(known.queued, bytes, start, end) ? known : undefined;
  }

  add(event: ReceivedEvent): void {
    const { queued, message: { payload } } = event;
    this.#slots[messageHash(queued, 1, queued.length) & (COMMON_SLOTS - 1)] = event;
    if (payload !== undefined) this.#bytes[slotOf(payload)] = payload;
  }

  shared(message: UserEventMessage): UserEventMessage {
    const { payload } = message;
    return payload === undefined ? message : { ...message, payload: this.bytes(payload) };
  }

  bytes(bytes: Uint8Array): Uint8Array {
    const slot = slotOf(bytes);
    const known = this.#bytes[slot];
    return known !== undefined && equalBytes(known, bytes) ? known : this.#bytes[slot] = bytes;
  }
}

function slotOf(bytes: Uint8Array): number {
  return hashBytes(bytes, 0, bytes.length) & (COMMON_SLOTS - 1);
}
