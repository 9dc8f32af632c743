import { DecodeError } from "./error.ts";
import { LIMITS } from "./limits.ts";
import { MsgpackReader } from "./msgpack_reader.ts";
import { MsgpackWriter } from "./msgpack_writer.ts";
import { NO_BYTES } from "./text.ts";

/** Types of Serf messages: the first byte of each message. */
export const SerfType = {
  leave: 0,
  join: 1,
  pushPull: 2,
  userEvent: 3,
  query: 4,
  queryResponse: 5,
  conflictResponse: 6,
  keyRequest: 7,
  keyResponse: 8,
  relay: 9,
  /**
   * Hypercore's extension: a payload for one member, which is not gossiped further. Stock Serf logs and drops
   * such messages.
   */
  direct: 128,
} as const;

/** Maximum value of Lamport times and query timeouts: the largest safe integer. */
export const MAX_TIME = Number.MAX_SAFE_INTEGER;
const U32 = 0xffff_ffff;

/** Announces that a member is leaving. Sent by the member itself or, for a forced leave, by another member. */
export interface LeaveIntent {
  ltime: number;
  node: string;
  prune: boolean;
}

/** Announces that a member has joined. */
export interface JoinIntent {
  ltime: number;
  node: string;
}

/** User event, as sent between members. */
export interface UserEventMessage {
  ltime: number;
  name: string;
  payload: Uint8Array | undefined;
  /** Whether receivers may coalesce events with this name, i.e. deliver only the latest of them. */
  coalesce: boolean;
}

/** Flag bits of queries and query responses. */
export const QueryFlag = { ack: 1, noBroadcast: 2 } as const;

/** Query, as sent between members. */
export interface QueryMessage {
  ltime: number;
  id: number;
  /** IP address to which the responses are sent, in 4 or 16 bytes. */
  addr: Uint8Array;
  port: number;
  sourceNode: string;
  filters: Uint8Array[];
  flags: number;
  relayFactor: number;
  timeoutNs: number;
  name: string;
  payload: Uint8Array | undefined;
}

/** Response or ack to a query. */
export interface QueryResponseMessage {
  ltime: number;
  id: number;
  from: string;
  flags: number;
  payload: Uint8Array | undefined;
}

/** Encodes a leave intent, with its type byte. */
export function encodeLeave(message: LeaveIntent): Uint8Array {
  return new MsgpackWriter().byte(SerfType.leave).map(3).string("LTime").int(message.ltime)
    .string("Node").string(message.node).string("Prune").bool(message.prune).finish();
}

/** Encodes the Serf message that announces a join, including its type byte. */
export function encodeJoin(message: JoinIntent): Uint8Array {
  return new MsgpackWriter().byte(SerfType.join).map(2).string("LTime").int(message.ltime)
    .string("Node").string(message.node).finish();
}

/**
 * Decodes a Serf message that announces a join or a leave. The reader must be positioned after the type byte.
 */
export function decodeIntent(reader: MsgpackReader): LeaveIntent {
  const message: LeaveIntent = { ltime: 0, node: "", prune: false };
  reader.fields({
    LTime: () => message.ltime = reader.uint(MAX_TIME),
    Node: () => message.node = reader.string(),
    Prune: () => message.prune = reader.bool(),
  });
  return message;
}

/** Encodes a user event, with its type byte. */
export function encodeUserEvent(message: UserEventMessage): Uint8Array {
  return new MsgpackWriter().byte(SerfType.userEvent).map(4).string("CC").bool(message.coalesce)
    .string("LTime").int(message.ltime).string("Name").string(message.name)
    .string("Payload").bytes(message.payload).finish();
}

/** Decodes a user event. The reader must be positioned after the type byte. */
export function decodeUserEvent(reader: MsgpackReader): UserEventMessage {
  const message: UserEventMessage = { ltime: 0, name: "", payload: undefined, coalesce: false };
  reader.fields({
    LTime: () => message.ltime = reader.uint(MAX_TIME),
    Name: () => message.name = reader.string(LIMITS.packetBytes),
    Payload: () => message.payload = reader.copy(LIMITS.packetBytes),
    CC: () => message.coalesce = reader.bool(),
  });
  return message;
}

/** Encodes a query, with its type byte. */
export function encodeQuery(message: QueryMessage): Uint8Array {
  const out = new MsgpackWriter().byte(SerfType.query).map(11).string("Addr").bytes(message.addr).string(
    "Filters",
  );
  if (message.filters.length === 0) out.nil();
  else {
    out.array(message.filters.length);
    for (const filter of message.filters) out.bytes(filter);
  }
  return out.string("Flags").int(message.flags).string("ID").int(message.id).string("LTime").int(
    message.ltime,
  )
    .string("Name").string(message.name).string("Payload").bytes(message.payload).string("Port").int(
      message.port,
    )
    .string("RelayFactor").int(message.relayFactor).string("SourceNode").string(message.sourceNode)
    .string("Timeout").int(message.timeoutNs).finish();
}

/** Decodes a query. The reader must be positioned after the type byte. */
export function decodeQuery(reader: MsgpackReader): QueryMessage {
  const message: QueryMessage = {
    ltime: 0,
    id: 0,
    addr: NO_BYTES,
    port: 0,
    sourceNode: "",
    filters: [],
    flags: 0,
    relayFactor: 0,
    timeoutNs: 0,
    name: "",
    payload: undefined,
  };
  reader.fields({
    LTime: () => message.ltime = reader.uint(MAX_TIME),
    ID: () => message.id = reader.uint(U32),
    Addr: () => message.addr = reader.copy(16) ?? NO_BYTES,
    Port: () => message.port = reader.uint(0xffff),
    SourceNode: () => message.sourceNode = reader.string(),
    Filters: () => {
      const count = reader.array(LIMITS.filters) ?? 0;
      for (let i = 0; i < count; i++) message.filters.push(reader.copy(LIMITS.packetBytes) ?? NO_BYTES);
    },
    Flags: () => message.flags = reader.uint(U32),
    RelayFactor: () => message.relayFactor = reader.uint(255),
    Timeout: () => message.timeoutNs = Math.min(Math.max(reader.number(), 0), MAX_TIME),
    Name: () => message.name = reader.string(LIMITS.packetBytes),
    Payload: () => message.payload = reader.copy(LIMITS.packetBytes),
  });
  if (Number.isNaN(message.timeoutNs)) throw new DecodeError("query", "the time-out is not a number");
  return message;
}

/** Encodes a query response, with its type byte. */
export function encodeQueryResponse(message: QueryResponseMessage): Uint8Array {
  return new MsgpackWriter().byte(SerfType.queryResponse).map(5).string("Flags").int(message.flags)
    .string("From").string(message.from).string("ID").int(message.id).string("LTime").int(message.ltime)
    .string("Payload").bytes(message.payload).finish();
}

/** Decodes a query response. The reader must be positioned after the type byte. */
export function decodeQueryResponse(reader: MsgpackReader): QueryResponseMessage {
  const message: QueryResponseMessage = { ltime: 0, id: 0, from: "", flags: 0, payload: undefined };
  reader.fields({
    LTime: () => message.ltime = reader.uint(MAX_TIME),
    ID: () => message.id = reader.uint(U32),
    From: () => message.from = reader.string(),
    Flags: () => message.flags = reader.uint(U32),
    Payload: () => message.payload = reader.copy(LIMITS.packetBytes),
  });
  return message;
}

/** Filter that limits a query to some nodes: by node name, or by the value of a tag. */
export type QueryFilter =
  | { kind: "nodes"; nodes: string[] }
  /** `expr` is an unanchored RE2 regular expression for the tag's value. */
  | { kind: "tag"; tag: string; expr: string };

const NODES = 0;
const TAG = 1;

/** Encodes one filter of a query. */
export function encodeFilter(filter: QueryFilter): Uint8Array {
  const out = new MsgpackWriter();
  if (filter.kind === "nodes") {
    out.byte(NODES).array(filter.nodes.length);
    for (const node of filter.nodes) out.string(node);
  } else {
    out.byte(TAG).map(2).string("Expr").string(filter.expr).string("Tag").string(filter.tag);
  }
  return out.finish();
}

/** Decodes one filter of a query. Throws {@linkcode DecodeError}, also for an unknown kind. */
export function decodeFilter(bytes: Uint8Array): QueryFilter {
  const reader = new MsgpackReader().reset(bytes);
  const kind = reader.byte();
  if (kind === NODES) {
    const nodes: string[] = [];
    const count = reader.array(LIMITS.filterNodes) ?? 0;
    for (let i = 0; i < count; i++) nodes.push(reader.string());
    return { kind: "nodes", nodes };
  }
  if (kind !== TAG) throw new DecodeError("filter", `kind ${kind} is unknown`);
  let tag = "";
  let expr = "";
  reader.fields({
    Tag: () => tag = reader.string(),
    Expr: () => expr = reader.string(LIMITS.packetBytes),
  });
  return { kind: "tag", tag, expr };
}
