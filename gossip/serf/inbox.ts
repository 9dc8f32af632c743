import { DecodeError } from "../codec/error.ts";
import { LIMITS } from "../codec/limits.ts";
import { MsgpackReader, type StringCache } from "../codec/msgpack_reader.ts";
import * as codec from "../codec/serf_messages.ts";
import { NO_BYTES } from "../codec/text.ts";
import { asUser, type Broadcasts } from "./broadcasts.ts";
import { type EventCache, type IncomingEvent, receivedEvent, type UserEvents } from "./user_events.ts";
import type { SerfCounters } from "./counters.ts";
import type { DirectEvent, UserEvent } from "./events.ts";
import type { Members } from "./members.ts";
import type { Queries } from "./queries.ts";
import type { SeenMessages } from "./seen.ts";

export interface InboxOptions {
  members: Members;
  queries: Queries;
  userEvents: UserEvents;
  broadcasts: Broadcasts;
  seen: SeenMessages;
  counters: SerfCounters;
  /** Cache of user events, shared by all gossip nodes in one process, as in a simulation. */
  events?: EventCache;
  /** Cache of short strings for the msgpack decoder. */
  strings: StringCache;
  nowMs(): number;
  emit(event: UserEvent | DirectEvent): void;
}

/** Dispatches received Serf messages to the components that handle them, and forwards new ones. */
export class Inbox {
  readonly #options: InboxOptions;
  readonly #reader: MsgpackReader;

  constructor(options: InboxOptions) {
    this.#options = options;
    this.#reader = new MsgpackReader({ strings: options.strings });
  }

  /** Handles the Serf message in `bytes` from its type byte at `start` to `end`. Throws {@linkcode DecodeError}. */
  receive(bytes: Uint8Array, start: number, end: number): void {
    if (start >= end) throw new DecodeError("Serf message", "it is empty");
    if (end - start > LIMITS.serfMessageBytes) {
      throw new DecodeError("Serf message", "it is too long to be passed on");
    }
    const { members, queries, broadcasts, seen, events } = this.#options;
    const reader = this.#reader.reset(bytes, start + 1, end);
    const nowMs = this.#options.nowMs();
    switch (bytes[start]) {
      case codec.SerfType.leave: {
        const intent = codec.decodeIntent(reader);
        if (members.leaveIntent(intent, nowMs)) broadcasts.intent(asUser(bytes, start, end));
        return;
      }
      case codec.SerfType.join: {
        const intent = codec.decodeIntent(reader);
        if (members.joinIntent(intent, nowMs)) broadcasts.intent(asUser(bytes, start, end));
        return;
      }
      case codec.SerfType.userEvent:
        if (seen.has(bytes, start, end)) return;
        return this.takeUserEvent(receivedEvent(events, reader, { bytes, start, end }));
      case codec.SerfType.query:
        if (seen.has(bytes, start, end)) return;
        return queries.receive(reader, asUser(bytes, start, end));
      case codec.SerfType.queryResponse:
        return queries.receiveResponse(reader);
      case codec.SerfType.relay:
        return queries.receiveRelay(reader);
      case codec.SerfType.direct:
        return this.#options.emit({ kind: "direct", payload: bytes.slice(start + 1, end) });
      default:
        throw new DecodeError("Serf message", `type ${bytes[start]} is unknown`);
    }
  }

  /** Delivers a user event if it is new, and forwards it by gossip unless it arrived in a push/pull. */
  takeUserEvent({ message, queued }: IncomingEvent, { isOwn = false } = {}): void {
    const { userEvents, broadcasts, seen, counters } = this.#options;
    const verdict = userEvents.accept(message);
    if (verdict === "too-many") counters.limited++;
    // Add the event to `seen`, so that further copies of it are dropped, but only if its Lamport time was
    // accepted. An event whose time is too far ahead may still be accepted later, once the local clock has
    // caught up.
    if (queued !== undefined && message.ltime < userEvents.clock.time) seen.add(queued);
    if (verdict !== "new") return;
    counters.userEvents++;
    if (queued !== undefined) broadcasts.userEvent(queued, message, isOwn);
    const { ltime, name, coalesce } = message;
    this.#options.emit({ kind: "user", ltime, name, payload: message.payload ?? NO_BYTES, coalesce });
  }
}
