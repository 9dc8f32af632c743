import { DecodeError } from "./error.ts";
import { LIMITS } from "./limits.ts";
import type { MsgpackReader } from "./msgpack_reader.ts";
import { MsgpackWriter } from "./msgpack_writer.ts";
import { SerfType } from "./serf_messages.ts";
import { NO_BYTES } from "./text.ts";

/** A member, as described in the response to a name conflict query. */
export interface MemberRecord {
  name: string;
  addr: Uint8Array;
  port: number;
  tags: ReadonlyMap<string, string>;
  status: number;
  protocolMin: number;
  protocolMax: number;
  protocolCur: number;
  delegateMin: number;
  delegateMax: number;
  delegateCur: number;
}

/** Response to a key query: install, use, remove or list keys. */
export interface KeyResponse {
  result: boolean;
  message: string;
  /** The responding node's gossip keys, in standard base64. */
  keys: string[];
  primaryKey: string;
}

/** Header of a relay request: the node to which the receiver forwards the message. */
export interface RelayHeader {
  addr: Uint8Array;
  port: number;
  zone: string;
  name: string;
}

/** Encodes the response payload for a name conflict query. `member` is undefined if this node knows no member with that name. */
export function encodeConflictResponse(member: MemberRecord | undefined): Uint8Array {
  const out = new MsgpackWriter().byte(SerfType.conflictResponse);
  if (member === undefined) return out.nil().finish();
  out.map(11).string("Addr").bytes(member.addr).string("DelegateCur").int(member.delegateCur)
    .string("DelegateMax").int(member.delegateMax).string("DelegateMin").int(member.delegateMin)
    .string("Name").string(member.name).string("Port").int(member.port)
    .string("ProtocolCur").int(member.protocolCur).string("ProtocolMax").int(member.protocolMax)
    .string("ProtocolMin").int(member.protocolMin).string("Status").int(member.status);
  out.string("Tags").map(member.tags.size);
  for (const [key, value] of member.tags) out.string(key).string(value);
  return out.finish();
}

/**
 * Decodes the response payload of a name conflict query. The reader must be positioned after the type byte. Returns undefined if
 * the responder knows no member with that name.
 */
export function decodeConflictResponse(reader: MsgpackReader): MemberRecord | undefined {
  const entries = reader.map();
  if (entries === 0) return undefined;
  const tags = new Map<string, string>();
  const member: MemberRecord = {
    name: "",
    addr: NO_BYTES,
    port: 0,
    tags,
    status: 0,
    protocolMin: 0,
    protocolMax: 0,
    protocolCur: 0,
    delegateMin: 0,
    delegateMax: 0,
    delegateCur: 0,
  };
  reader.fields({
    Name: () => member.name = reader.string(),
    Addr: () => member.addr = reader.copy(16) ?? NO_BYTES,
    Port: () => member.port = reader.uint(0xffff),
    Status: () => member.status = reader.uint(255),
    ProtocolMin: () => member.protocolMin = reader.uint(255),
    ProtocolMax: () => member.protocolMax = reader.uint(255),
    ProtocolCur: () => member.protocolCur = reader.uint(255),
    DelegateMin: () => member.delegateMin = reader.uint(255),
    DelegateMax: () => member.delegateMax = reader.uint(255),
    DelegateCur: () => member.delegateCur = reader.uint(255),
    Tags: () => {
      const count = reader.map();
      if (count > LIMITS.tags) throw new DecodeError("tags", `${count} exceed the limit of ${LIMITS.tags}`);
      for (let i = 0; i < count; i++) tags.set(reader.string(), reader.string());
    },
  }, entries);
  return member;
}

/** Encodes a key request (the payload of a key query). An empty key requests the list of keys. */
export function encodeKeyRequest(key: Uint8Array): Uint8Array {
  return new MsgpackWriter().byte(SerfType.keyRequest).map(1).string("Key").bytes(key).finish();
}

/** Returns the key in a key request. The reader must be positioned after the type byte. */
export function decodeKeyRequest(reader: MsgpackReader): Uint8Array {
  let key: Uint8Array = NO_BYTES;
  reader.fields({ Key: () => key = reader.copy(LIMITS.nameBytes) ?? NO_BYTES });
  return key;
}

/** Encodes a key response (the payload of a query response). */
export function encodeKeyResponse(response: KeyResponse): Uint8Array {
  const out = new MsgpackWriter().byte(SerfType.keyResponse).map(4).string("Keys");
  if (response.keys.length === 0) out.nil();
  else {
    out.array(response.keys.length);
    for (const key of response.keys) out.string(key);
  }
  return out.string("Message").string(response.message).string("PrimaryKey").string(response.primaryKey)
    .string("Result").bool(response.result).finish();
}

/** Decodes a member's response to a key ring query. The reader must be positioned after the type byte. */
export function decodeKeyResponse(reader: MsgpackReader): KeyResponse {
  const response: KeyResponse = { result: false, message: "", keys: [], primaryKey: "" };
  reader.fields({
    Result: () => response.result = reader.bool(),
    Message: () => response.message = reader.string(LIMITS.packetBytes),
    Keys: () => {
      const count = reader.array(LIMITS.keys) ?? 0;
      for (let i = 0; i < count; i++) response.keys.push(reader.string());
    },
    PrimaryKey: () => response.primaryKey = reader.string(),
  });
  return response;
}

/** Encodes a relay request: the receiver forwards `message` to `to`. */
export function encodeRelay(to: RelayHeader, message: Uint8Array): Uint8Array {
  return new MsgpackWriter().byte(SerfType.relay).map(2)
    .string("DestAddr").map(3).string("IP").bytes(to.addr).string("Port").int(to.port).string("Zone").string(
      to.zone,
    )
    .string("DestName").string(to.name).verbatim(message).finish();
}

/**
 * Decodes the header of a relay request. The reader must be positioned after the type byte. Afterwards it is positioned at the
 * relayed message.
 */
export function decodeRelayHeader(reader: MsgpackReader): RelayHeader {
  const header: RelayHeader = { addr: NO_BYTES, port: 0, zone: "", name: "" };
  reader.fields({
    DestAddr: () =>
      reader.fields({
        IP: () => header.addr = reader.copy(16) ?? NO_BYTES,
        Port: () => header.port = reader.uint(0xffff),
        Zone: () => header.zone = reader.string(),
      }),
    DestName: () => header.name = reader.string(),
  });
  if (header.addr.length !== 4 && header.addr.length !== 16) {
    throw new DecodeError("relay", `the address has ${header.addr.length} bytes`);
  }
  return header;
}
