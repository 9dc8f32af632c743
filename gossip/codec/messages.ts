import { DecodeError } from "./error.ts";
import { LIMITS } from "./limits.ts";
import type { MsgpackReader } from "./msgpack_reader.ts";
import { MsgpackWriter } from "./msgpack_writer.ts";
import { NO_BYTES } from "./text.ts";
import {
  type Ack,
  type Alive,
  type Dead,
  type Draft,
  type IndirectPing,
  MessageType,
  type Nack,
  type Ping,
  type PushPullNode,
  type Suspect,
} from "./types.ts";

const U32 = 0xffff_ffff;
const U16 = 0xffff;

/** Encodes a ping, with its type byte. */
export function encodePing(message: Ping): Uint8Array {
  const out = new MsgpackWriter().byte(MessageType.ping).map(2 + sourceFields(message));
  out.string("Node").string(message.node).string("SeqNo").int(message.seqNo);
  writeSource(out, message);
  return out.finish();
}

/** Encodes an indirect ping, with its type byte. */
export function encodeIndirectPing(message: IndirectPing): Uint8Array {
  const out = new MsgpackWriter().byte(MessageType.indirectPing).map(5 + sourceFields(message));
  out.string("Nack").bool(message.nack).string("Node").string(message.node);
  out.string("Port").int(message.port).string("SeqNo").int(message.seqNo);
  writeSource(out, message);
  return out.string("Target").bytes(message.target).finish();
}

/** Encodes an ack, with its type byte. */
export function encodeAck(message: Ack): Uint8Array {
  return new MsgpackWriter().byte(MessageType.ack).map(2).string("Payload").bytes(message.payload).string(
    "SeqNo",
  )
    .int(message.seqNo).finish();
}

/**
 * Encodes a nack, with its type byte. A node sends a nack if it has pinged a target on another node's behalf
 * and got no response.
 */
export function encodeNack(message: Nack): Uint8Array {
  return new MsgpackWriter().byte(MessageType.nack).map(1).string("SeqNo").int(message.seqNo).finish();
}

/** Encodes a suspect message, with its type byte. */
export function encodeSuspect(message: Suspect): Uint8Array {
  return encodeAccusation(MessageType.suspect, message);
}

/** Encodes a dead message (a failure or a leave), with its type byte. */
export function encodeDead(message: Dead): Uint8Array {
  return encodeAccusation(MessageType.dead, message);
}

/** Encodes an alive message, with its type byte. */
export function encodeAlive(message: Alive): Uint8Array {
  return new MsgpackWriter().byte(MessageType.alive).map(6)
    .string("Addr").bytes(message.addr).string("Incarnation").int(message.incarnation)
    .string("Meta").bytes(orNil(message.meta)).string("Node").string(message.node)
    .string("Port").int(message.port).string("Vsn").bytes(message.vsn).finish();
}

/** Encodes the error response of a stream, with its type byte. */
export function encodeStreamError(reason: string): Uint8Array {
  return new MsgpackWriter().byte(MessageType.err).map(1).string("Error").string(reason).finish();
}

/** Decodes a ping; the reader is positioned after the type byte. */
export function decodePing(reader: MsgpackReader): Ping {
  const message: Ping = { seqNo: 0, node: "" };
  reader.fields({
    SeqNo: () => message.seqNo = reader.uint(U32),
    Node: () => message.node = reader.string(),
    SourceAddr: () => message.sourceAddr = readAddress(reader),
    SourcePort: () => message.sourcePort = reader.uint(U16),
    SourceNode: () => message.sourceNode = reader.string(),
  });
  return message;
}

/** Decodes an indirect ping; the reader is positioned after the type byte. */
export function decodeIndirectPing(reader: MsgpackReader): IndirectPing {
  const message: IndirectPing = { seqNo: 0, node: "", target: NO_BYTES, port: 0, nack: false };
  reader.fields({
    SeqNo: () => message.seqNo = reader.uint(U32),
    Node: () => message.node = reader.string(),
    Target: () => message.target = readAddress(reader) ?? NO_BYTES,
    Port: () => message.port = reader.uint(U16),
    Nack: () => message.nack = reader.bool(),
    SourceAddr: () => message.sourceAddr = readAddress(reader),
    SourcePort: () => message.sourcePort = reader.uint(U16),
    SourceNode: () => message.sourceNode = reader.string(),
  });
  if (message.target.length === 0) throw new DecodeError("indirect ping", "the target has no address");
  return message;
}

/** Decodes an ack; the reader is positioned after the type byte. The payload shares memory with the input. */
export function decodeAck(reader: MsgpackReader): Ack {
  const message: Ack = { seqNo: 0 };
  reader.fields({
    SeqNo: () => message.seqNo = reader.uint(U32),
    Payload: () => message.payload = reader.view(LIMITS.packetBytes),
  });
  return message;
}

/** Decodes a nack; the reader is positioned after the type byte. */
export function decodeNack(reader: MsgpackReader): Nack {
  const message: Nack = { seqNo: 0 };
  reader.fields({ SeqNo: () => message.seqNo = reader.uint(U32) });
  return message;
}

/** Decodes a suspect or dead message; the reader is positioned after the type byte. */
export function decodeAccusation(reader: MsgpackReader): Suspect {
  const message: Suspect = { incarnation: 0, node: "", from: "" };
  reader.fields({
    Incarnation: () => message.incarnation = reader.uint(U32),
    Node: () => message.node = reader.string(),
    From: () => message.from = reader.string(),
  });
  return message;
}

/** Field values that most nodes share, reused to save memory. */
export interface CommonFields {
  meta: Uint8Array;
  vsn: Uint8Array;
}

const NOTHING_COMMON: CommonFields = { meta: NO_BYTES, vsn: NO_BYTES };

/**
 * Decodes an alive message; the reader is positioned after the type byte. Byte fields share memory with the input. Exception:
 * fields equal to those of `common` share memory with `common`.
 */
export function decodeAlive(reader: MsgpackReader, common = NOTHING_COMMON): Alive {
  const message: Draft<Alive> = {
    incarnation: 0,
    node: "",
    addr: NO_BYTES,
    port: 0,
    meta: NO_BYTES,
    vsn: NO_BYTES,
  };
  for (let entries = reader.map(); entries > 0; entries--) {
    const field = reader.string();
    if (field === "Node") message.node = reader.string();
    else if (!readAliveField(reader, message, { field, common })) reader.skip();
  }
  if (message.node === "") throw new DecodeError("alive", "the node has no name");
  return message;
}

/**
 * Reads the value of one field, named `of.field`, into `message`. Returns false, without reading, for fields that alive messages
 * and push/pull entries do not have in common.
 */
export function readAliveField(
  reader: MsgpackReader,
  message: Draft<Alive>,
  of: { field: string; common?: CommonFields },
): boolean {
  const { field, common = NOTHING_COMMON } = of;
  switch (field) {
    case "Incarnation":
      message.incarnation = reader.uint(U32);
      return true;
    case "Addr":
      message.addr = readAddress(reader) ?? NO_BYTES;
      return true;
    case "Port":
      message.port = reader.uint(U16);
      return true;
    case "Meta":
      message.meta = reader.viewOr(common.meta, LIMITS.metaBytes) ?? NO_BYTES;
      return true;
    case "Vsn":
      message.vsn = reader.viewOr(common.vsn, 6) ?? NO_BYTES;
      return true;
    default:
      return false;
  }
}

/** Decodes the error response of a stream; the reader is positioned after the type byte. */
export function decodeStreamError(reader: MsgpackReader): string {
  let reason = "";
  reader.fields({ Error: () => reason = reader.string(LIMITS.streamMapBytes) });
  return reason;
}

function readAddress(reader: MsgpackReader): Uint8Array | undefined {
  const addr = reader.view(16);
  if (addr === undefined || addr.length === 0) return undefined;
  if (addr.length !== 4 && addr.length !== 16) {
    throw new DecodeError("address", `it has ${addr.length} bytes`);
  }
  return addr;
}

function encodeAccusation(type: number, message: Suspect): Uint8Array {
  return new MsgpackWriter().byte(type).map(3).string("From").string(message.from)
    .string("Incarnation").int(message.incarnation).string("Node").string(message.node).finish();
}

function sourceFields(message: Ping): number {
  return (message.sourceAddr ? 1 : 0) + (message.sourcePort ? 1 : 0) + (message.sourceNode ? 1 : 0);
}

function writeSource(out: MsgpackWriter, message: Ping): void {
  if (message.sourceAddr) out.string("SourceAddr").bytes(message.sourceAddr);
  if (message.sourceNode) out.string("SourceNode").string(message.sourceNode);
  if (message.sourcePort) out.string("SourcePort").int(message.sourcePort);
}

/** Returns undefined if `bytes` is empty, so that it is encoded as nil. Go encodes empty meta data in the same way. */
function orNil(bytes: Uint8Array): Uint8Array | undefined {
  return bytes.length === 0 ? undefined : bytes;
}

/** Encodes a node's entry in a push/pull (exchange of full states). */
export function encodeState(node: PushPullNode): Uint8Array {
  const out = new MsgpackWriter();
  writeState(out, node);
  return out.finish();
}

/** Appends a node's push/pull entry to `out`. */
export function writeState(out: MsgpackWriter, node: PushPullNode): void {
  out.map(7).string("Addr").bytes(node.addr).string("Incarnation").int(node.incarnation)
    .string("Meta").bytes(orNil(node.meta)).string("Name").string(node.node).string("Port").int(node.port)
    .string("State").int(node.state).string("Vsn").bytes(node.vsn);
}
