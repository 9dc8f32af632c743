import { lastErrno, libc } from "../deno/c_library.ts";
import { cannot } from "../lib/errors.ts";

const AF_NETLINK = 16;
const SOCK_RAW = 3;
const SOCK_NONBLOCK = 0o4000;
const SOCK_CLOEXEC = 0o2000000;
const ENOBUFS = 105;

const BUFFER_BYTES = 64 << 10;
/** Size of `struct nlmsghdr`, in bytes. */
const HEADER_BYTES = 16;
/**
 * Maximum number of socket reads per call of {@linkcode NetlinkSocket.received}. If more data is pending, the call returns true and
 * leaves the data for the next call.
 */
const MAX_READS = 1_024;

/** A netlink message without its header. `body` is valid only until the socket is read again. */
export interface NetlinkMessage {
  type: number;
  body: Uint8Array;
}

/**
 * Receives the kernel's notifications for this process's network namespace; see netlink(7). Polling costs one system call if
 * nothing has changed. `nft monitor` and `ip monitor` are not used, because their processes would survive a killed agent.
 */
export class NetlinkSocket implements Disposable {
  readonly #socket: number;
  readonly #buffer = new Uint8Array(BUFFER_BYTES);

  /**
   * Subscribes to multicast groups (1 to 32) of a netlink protocol. Throws RuntimeError `precondition`, which names `subject`, if
   * the kernel or the C library does not support this.
   */
  constructor(subject: string, { protocol, groups }: { protocol: number; groups: readonly number[] }) {
    const { socket, bind } = libc;
    this.#socket = socket(AF_NETLINK, SOCK_RAW | SOCK_NONBLOCK | SOCK_CLOEXEC, protocol);
    const mask = groups.reduce((mask, group) => mask | 1 << (group - 1), 0);
    const address = new Uint8Array(new Uint32Array([AF_NETLINK, 0, mask]).buffer);
    if (this.#socket >= 0 && bind(this.#socket, address, address.length) === 0) return;
    const errno = lastErrno();
    this[Symbol.dispose]();
    throw cannot(`watch ${subject}`, "precondition", `netlink fails with error ${errno}`);
  }

  /** Reports whether any message since the last call matches the predicate `matters`. Also returns true if messages were lost. */
  received(matters: (message: NetlinkMessage) => boolean): boolean {
    let found = false;
    for (let reads = 0; reads < MAX_READS; reads++) {
      const length = Number(libc.recv(this.#socket, this.#buffer, BigInt(BUFFER_BYTES), 0));
      if (length < 0) return found || lastErrno() === ENOBUFS;
      found ||= parseMessages(this.#buffer.subarray(0, length)).some(matters);
    }
    return true;
  }

  [Symbol.dispose](): void {
    if (this.#socket >= 0) libc.close(this.#socket);
  }
}

/** Parses the attributes that follow the fixed part of a message, and returns their values by type. */
export function parseAttributes(bytes: Uint8Array): Map<number, Uint8Array> {
  const view = viewOf(bytes);
  const attributes = new Map<number, Uint8Array>();
  for (let at = 0; at + 4 <= bytes.length;) {
    const end = at + Math.max(4, view.getUint16(at, true));
    attributes.set(view.getUint16(at + 2, true), bytes.subarray(at + 4, end));
    at = align(end);
  }
  return attributes;
}

/** Returns the text of an attribute, without its final NUL; empty for a missing attribute. */
export function attributeText(value: Uint8Array | undefined): string {
  return new TextDecoder().decode(value?.subarray(0, -1));
}

/** Returns a view for reading the numbers of a message, which are in host byte order. */
export function viewOf(bytes: Uint8Array): DataView {
  return new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength);
}

/** Splits the data from one read of a netlink socket into messages. */
export function parseMessages(bytes: Uint8Array): NetlinkMessage[] {
  const view = viewOf(bytes);
  const messages: NetlinkMessage[] = [];
  for (let at = 0; at + HEADER_BYTES <= bytes.length;) {
    const end = at + view.getUint32(at, true);
    if (end < at + HEADER_BYTES || end > bytes.length) break;
    messages.push({ type: view.getUint16(at + 4, true), body: bytes.subarray(at + HEADER_BYTES, end) });
    at = align(end);
  }
  return messages;
}

function align(at: number): number {
  return (at + 3) & ~3;
}
