import { latin1 } from "../http1/bytes.ts";

/** First byte of a relay request, by protocol. An HTTP request never starts with these bytes. */
const FIRST_BYTES = { tcp: 1, udp: 2 } as const;

/** Answers to a relay request, one byte each. */
export const RelayAnswer = {
  connected: 6,
  /** The workload does not run on the node, or does not accept relayed connections. */
  notHere: 21,
  /** The workload does not accept the connection. */
  unreachable: 22,
  /** The node has reached its limit of relayed connections. */
  full: 23,
} as const;

/** Length of a relay request without the workload id and the client's address, bytes. */
const FIXED_BYTES = 5;
const MAX_ID_BYTES = 255;

/** Request at the start of a stream to another node: connects the stream to a port of a workload on that node. */
export interface RelayRequest {
  /** Workload id, ASCII. */
  id: string;
  /** IP address of the client, for whose share the connection counts. */
  client: string;
  port: number;
  protocol: keyof typeof FIRST_BYTES;
}

/** Encodes a request: protocol (1 byte), port (2 bytes, big-endian), lengths of id and address (1 byte each), id, address. */
export function encodeRelayRequest({ id, client, port, protocol }: RelayRequest): Uint8Array<ArrayBuffer> {
  const text = new TextEncoder().encode(id);
  if (text.length === 0 || text.length > MAX_ID_BYTES) {
    throw new RangeError(`Cannot relay to workload "${id}": the id has ${text.length} bytes`);
  }
  const address = new TextEncoder().encode(client);
  const fixed = [FIRST_BYTES[protocol], port >> 8, port & 0xff, text.length, address.length];
  return Uint8Array.of(...fixed, ...text, ...address);
}

/** Reports whether a stream of another node starts with a relay request, not with HTTP. */
export function isRelayRequest(firstByte: number): boolean {
  return firstByte === FIRST_BYTES.tcp || firstByte === FIRST_BYTES.udp;
}

/** Parses the request at the start of `bytes`; undefined if more bytes are needed. */
export function parseRelayRequest(bytes: Uint8Array): { request: RelayRequest; length: number } | undefined {
  if (bytes.length < FIXED_BYTES) return undefined;
  const idEnd = FIXED_BYTES + bytes[3], length = idEnd + bytes[4];
  if (bytes.length < length) return undefined;
  const id = latin1(bytes, FIXED_BYTES, idEnd), client = latin1(bytes, idEnd, length);
  const protocol = bytes[0] === FIRST_BYTES.udp ? "udp" : "tcp";
  return { request: { id, client, port: bytes[1] << 8 | bytes[2], protocol }, length };
}
