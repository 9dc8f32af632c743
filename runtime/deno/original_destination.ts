import { openCLibrary } from "./c_library.ts";
import { RuntimeError } from "../lib/errors.ts";

/** Constants of netlink (linux/netlink.h, linux/netfilter/nfnetlink.h and nfnetlink_conntrack.h). */
const AF_INET = 2, AF_NETLINK = 16;
const SOCK_RAW = 3, SOCK_NONBLOCK = 0o4000, SOCK_CLOEXEC = 0o2000000;
const NETLINK_NETFILTER = 12;
const GET_CONNECTION = 1 << 8 | 1, NEW_CONNECTION = 1 << 8;
const NLM_F_REQUEST = 1, NLA_F_NESTED = 0x8000, ATTRIBUTE_TYPE = 0x3fff;
/**
 * Types of the nested netlink attributes of a conntrack entry. The entry has one tuple per direction: original and reply. Each
 * tuple contains the IP addresses, the protocol and the ports.
 */
const TUPLE_ORIGINAL = 1, TUPLE_REPLY = 2;
const TUPLE_IP = 1, TUPLE_PROTOCOL = 2;
const SOURCE = 1, DESTINATION = 2;
const PROTOCOL_NUMBER = 1, SOURCE_PORT = 2, DESTINATION_PORT = 3;
const UDP = 17;
const HEADER_BYTES = 16 + 4;
const BUFFER_BYTES = 8_192;

const SYMBOLS = {
  socket: { parameters: ["i32", "i32", "i32"], result: "i32" },
  send: { parameters: ["i32", "buffer", "usize", "i32"], result: "isize" },
  recv: { parameters: ["i32", "buffer", "usize", "i32"], result: "isize" },
  close: { parameters: ["i32"], result: "i32" },
} as const;

/** An IPv4 address and a port. */
interface Endpoint {
  hostname: string;
  port: number;
}

/** Finds the original destinations of redirected UDP datagrams in the kernel's connection table (conntrack). */
export class OriginalDestinations implements Disposable {
  readonly #library = openCLibrary(SYMBOLS);
  readonly #socket: number;
  readonly #buffer = new Uint8Array(BUFFER_BYTES);

  /** Opens a netlink socket. Throws RuntimeError `precondition` if the kernel or Deno does not permit it. */
  constructor() {
    const type = SOCK_RAW | SOCK_NONBLOCK | SOCK_CLOEXEC;
    this.#socket = this.#library.symbols.socket(AF_NETLINK, type, NETLINK_NETFILTER);
    if (this.#socket >= 0) return;
    this.#library.close();
    throw new RuntimeError("precondition", "Cannot read the connection table: there is no netlink socket");
  }

  /** Returns the original destination of the datagrams that `local` receives from `peer`; undefined if the kernel has no entry. */
  find(local: Endpoint, peer: Endpoint): Endpoint | undefined {
    const { send, recv } = this.#library.symbols;
    const request = encodeRequest(local, peer);
    if (Number(send(this.#socket, request, BigInt(request.length), 0)) < 0) return undefined;
    // The kernel has already responded when `send` returns.
    const length = Number(recv(this.#socket, this.#buffer, BigInt(BUFFER_BYTES), 0));
    return length > 0 ? parseResponse(this.#buffer.subarray(0, length)) : undefined;
  }

  [Symbol.dispose](): void {
    this.#library.symbols.close(this.#socket);
    this.#library.close();
  }
}

/** Encodes the request for the conntrack entry whose reply tuple has the source `local` and the destination `peer`. */
function encodeRequest(local: Endpoint, peer: Endpoint): Uint8Array<ArrayBuffer> {
  const address = (hostname: string) => Uint8Array.from(hostname.split("."), Number);
  const port = (value: number) => Uint8Array.of(value >> 8, value & 0xff);
  const tuple = attribute(TUPLE_REPLY | NLA_F_NESTED, [
    ...attribute(TUPLE_IP | NLA_F_NESTED, [
      ...attribute(SOURCE, address(local.hostname)),
      ...attribute(DESTINATION, address(peer.hostname)),
    ]),
    ...attribute(TUPLE_PROTOCOL | NLA_F_NESTED, [
      ...attribute(PROTOCOL_NUMBER, [UDP]),
      ...attribute(SOURCE_PORT, port(local.port)),
      ...attribute(DESTINATION_PORT, port(peer.port)),
    ]),
  ]);
  const message = new Uint8Array(HEADER_BYTES + tuple.length);
  const view = new DataView(message.buffer);
  view.setUint32(0, message.length, true);
  view.setUint16(4, GET_CONNECTION, true);
  view.setUint16(6, NLM_F_REQUEST, true);
  message[16] = AF_INET;
  message.set(tuple, HEADER_BYTES);
  return message;
}

/** Encodes a netlink attribute: length and type in host byte order, the value, and padding to four bytes. */
function attribute(type: number, value: ArrayLike<number>): Uint8Array {
  const length = 4 + value.length;
  const bytes = new Uint8Array(length + 3 & ~3);
  const view = new DataView(bytes.buffer);
  view.setUint16(0, length, true);
  view.setUint16(2, type, true);
  bytes.set(value, 4);
  return bytes;
}

/** Returns the original destination in the kernel's response; undefined if the response is an error. */
function parseResponse(message: Uint8Array): Endpoint | undefined {
  const type = message[4] | message[5] << 8;
  if (type !== NEW_CONNECTION) return undefined;
  const original = attributes(message.subarray(HEADER_BYTES)).get(TUPLE_ORIGINAL);
  const tuple = attributes(original);
  const address = attributes(tuple.get(TUPLE_IP)).get(DESTINATION);
  const port = attributes(tuple.get(TUPLE_PROTOCOL)).get(DESTINATION_PORT);
  return address && port && { hostname: address.join("."), port: port[0] << 8 | port[1] };
}

/** Decodes a sequence of netlink attributes. Returns their values by type. */
function attributes(bytes: Uint8Array = new Uint8Array()): Map<number, Uint8Array> {
  const found = new Map<number, Uint8Array>();
  for (let at = 0; at + 4 <= bytes.length;) {
    const length = Math.max(4, bytes[at] | bytes[at + 1] << 8);
    found.set((bytes[at + 2] | bytes[at + 3] << 8) & ATTRIBUTE_TYPE, bytes.subarray(at + 4, at + length));
    at += length + 3 & ~3;
  }
  return found;
}
