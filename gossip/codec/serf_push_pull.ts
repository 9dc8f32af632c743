import { DecodeError } from "./error.ts";
import { LIMITS } from "./limits.ts";
import type { MsgpackReader } from "./msgpack_reader.ts";
import { MsgpackWriter } from "./msgpack_writer.ts";
import { SerfType } from "./serf_messages.ts";

/** User events with the same Lamport time. */
export interface EventSlot {
  ltime: number;
  events: { name: string; payload: Uint8Array | undefined }[];
  /** The cached encoding of these events, if there is one. */
  encoded?: Uint8Array;
}

/**
 * Cursor over this node's encoded {@linkcode EventSlot}s, each of which holds the user events of one Lamport
 * time. The decoder of a peer's state uses it to skip the slots that this node already has.
 */
export interface KnownSlots {
  /**
   * Skips the next group of a peer's user events (a slot, with one Lamport time) if this node already has it,
   * and returns true. Otherwise returns false and leaves the reader unchanged.
   */
  skip(reader: MsgpackReader): boolean;
  /**
   * Called after a group of a peer's user events that this node did not have was decoded. Events are grouped
   * by Lamport time, and both nodes' groups are read in parallel. This advances the position in this node's
   * own groups past the time `ltime`.
   */
  passed(ltime: number): void;
}

/** Serf's part of a push/pull, in which two nodes exchange their full states. */
export interface SerfPushPull {
  ltime: number;
  statusLTimes: [node: string, ltime: number][];
  leftMembers: string[];
  eventLTime: number;
  events: EventSlot[];
  queryLTime: number;
}

export function emptySerfPushPull(): SerfPushPull {
  return {
    ltime: 0,
    statusLTimes: [],
    leftMembers: [],
    eventLTime: 0,
    events: [],
    queryLTime: 0,
  };
}

/** Estimated size of the fixed fields in Serf's part of a push/pull, in bytes. */
const HEADS_BYTES = 512;
/** Estimated size of a member's name and Lamport time, in bytes. */
const TIME_BYTES = 24;

/** Encodes Serf's part of a push/pull, with its type byte. */
export function encodeSerfPushPull(message: SerfPushPull): Uint8Array {
  const out = new MsgpackWriter(expectedBytes(message)).byte(SerfType.pushPull).map(6);
  out.string("EventLTime").int(message.eventLTime).string("Events");
  if (message.events.length === 0) out.nil();
  else {
    out.array(message.events.length);
    for (const slot of message.events) writeSlot(out, slot);
  }
  out.string("LTime").int(message.ltime).string("LeftMembers").array(message.leftMembers.length);
  for (const name of message.leftMembers) out.string(name);
  out.string("QueryLTime").int(message.queryLTime).string("StatusLTimes").map(message.statusLTimes.length);
  for (const [node, ltime] of message.statusLTimes) out.string(node).int(ltime);
  return out.finish();
}

/** Estimates the encoded size in bytes, from the event slots and the members' Lamport times, which make up most of it. */
function expectedBytes({ events, statusLTimes }: SerfPushPull): number {
  let expected = HEADS_BYTES + statusLTimes.length * TIME_BYTES;
  for (const { encoded } of events) expected += encoded?.length ?? 0;
  return expected;
}

/**
 * Decodes Serf's part of a push/pull. The reader must be positioned after the type byte. With `known`, skips event slots that this
 * node already has.
 */
export function decodeSerfPushPull(reader: MsgpackReader, known?: KnownSlots): SerfPushPull {
  const message = emptySerfPushPull();
  reader.fields({
    LTime: () => message.ltime = readTime(reader),
    EventLTime: () => message.eventLTime = readTime(reader),
    QueryLTime: () => message.queryLTime = readTime(reader),
    StatusLTimes: () => {
      for (let count = reader.map(); count > 0; count--) {
        const node = readName(reader);
        const ltime = readTime(reader);
        if (node !== undefined) message.statusLTimes.push([node, ltime]);
      }
    },
    LeftMembers: () => {
      const count = reader.array(LIMITS.pushPullNodes) ?? 0;
      for (let i = 0; i < count; i++) {
        const node = readName(reader);
        if (node !== undefined) message.leftMembers.push(node);
      }
    },
    Events: () => {
      const count = reader.array(LIMITS.eventSlots) ?? 0;
      for (let i = 0; i < count; i++) {
        if (known?.skip(reader)) continue;
        const slot = readSlot(reader);
        known?.passed(slot.ltime);
        if (slot.events.length > 0) message.events.push(slot);
      }
    },
  });
  return message;
}

/** Encodes the user events of one Lamport time for a push/pull. */
export function encodeSlot(slot: EventSlot): Uint8Array {
  const out = new MsgpackWriter();
  writeSlot(out, slot);
  return out.finish();
}

function writeSlot(out: MsgpackWriter, slot: EventSlot): void {
  if (slot.encoded !== undefined) return void out.verbatim(slot.encoded);
  out.map(2).string("Events").array(slot.events.length);
  for (const event of slot.events) {
    out.map(2).string("Name").string(event.name).string("Payload").bytes(event.payload);
  }
  out.string("LTime").int(slot.ltime);
}

/** Reads a Lamport time. An invalid one becomes 0, so that the rest of the state remains usable. */
function readTime(reader: MsgpackReader): number {
  const time = reader.number();
  return Number.isSafeInteger(time) && time >= 0 ? time : 0;
}

/** Reads a node name. Skips a malformed name and returns undefined. */
function readName(reader: MsgpackReader): string | undefined {
  const start = reader.at;
  try {
    return reader.string();
  } catch (error) {
    if (!(error instanceof DecodeError)) throw error;
    reader.at = start;
    reader.skip();
    return undefined;
  }
}

function readSlot(reader: MsgpackReader): EventSlot {
  const slot: EventSlot = { ltime: 0, events: [] };
  for (let entries = reader.map(); entries > 0; entries--) {
    const field = reader.string();
    if (field === "LTime") slot.ltime = readTime(reader);
    else if (field === "Events") {
      const count = reader.array(LIMITS.eventsPerSlot) ?? 0;
      for (let i = 0; i < count; i++) slot.events.push(readEvent(reader));
    } else reader.skip();
  }
  return slot;
}

function readEvent(reader: MsgpackReader): { name: string; payload: Uint8Array | undefined } {
  const event: { name: string; payload: Uint8Array | undefined } = { name: "", payload: undefined };
  reader.fields({
    Name: () => event.name = reader.string(LIMITS.packetBytes),
    Payload: () => event.payload = reader.copy(LIMITS.packetBytes),
  });
  return event;
}
