import { randomInt } from "node:crypto";
import { isIPv4 } from "node:net";
import { cString, lastErrno, libc } from "../deno/c_library.ts";
import { cannot, type RuntimeError } from "../lib/errors.ts";
import type { ExportAddresses } from "./contract.ts";

const [AF_INET, AF_INET6, SOCK_STREAM, SOCK_CLOEXEC, EADDRINUSE] = [2, 10, 1, 0o2000000, 98];
/** Levels and names of socket options. */
const OPTIONS = {
  SO_REUSEADDR: [1, 2],
  SO_ATTACH_FILTER: [1, 26],
  SO_LOCK_FILTER: [1, 44],
  TCP_NODELAY: [6, 1],
} as const;
/** Operations of classic BPF; see Documentation/networking/filter.rst of Linux. */
const [LOAD_WORD, LOAD_BYTE, SHIFT_RIGHT, JUMP_IF_EQUAL, RETURN] = [0x20, 0x30, 0x74, 0x15, 0x06];
/**
 * Offset at which a socket filter finds the IP header (SKF_NET_OFF), and the offsets of the source address in
 * the IPv4 and IPv6 headers.
 */
const [IP_HEADER, IPV4_SOURCE, IPV6_SOURCE] = [-0x100000, 12, 8];

/** A listening TCP socket. Disposal closes this process's descriptor. */
export interface ExportSocket extends Disposable {
  fd: number;
  port: number;
}

/**
 * Creates the listening sockets of the NBD servers through which mirrors receive writes. A socket filter
 * drops all packets except the primary's, so that nobody else reaches QEMU's parser, or occupies the server's
 * only connection. Unlike a firewall rule, the filter lasts exactly as long as the socket.
 */
export class ExportSockets {
  /** Listens on a random free port from `ports`. Returns undefined if none is free. Throws `failed`. */
  listen(addresses: ExportAddresses, ports: readonly number[]): ExportSocket | undefined {
    const start = randomInt(ports.length);
    for (const port of [...ports.slice(start), ...ports.slice(0, start)]) {
      const socket = this.#listen(addresses, port);
      if (socket !== undefined) return socket;
    }
  }

  #listen({ host, primaryHost }: ExportAddresses, port: number): ExportSocket | undefined {
    const { bind, close, listen, setsockopt, socket } = libc;
    const fd = socket(familyOf(host), SOCK_STREAM | SOCK_CLOEXEC, 0);
    if (fd < 0) throw this.#failure("socket");
    using stack = new DisposableStack();
    stack.defer(() => void close(fd));
    const set = (option: keyof typeof OPTIONS, value: BufferSource = Int32Array.of(1)) => {
      const [level, name] = OPTIONS[option];
      if (setsockopt(fd, level, name, value, value.byteLength) < 0) throw this.#failure(option);
    };
    set("SO_REUSEADDR");
    // QEMU 7.2 leaves Nagle's algorithm on, which delays the second of two responses by 40 ms.
    set("TCP_NODELAY");
    set("SO_ATTACH_FILTER", filterProgram(sourceFilter(this.#bytesOf(primaryHost))));
    set("SO_LOCK_FILTER");
    const address = new Uint8Array(isIPv4(host) ? 16 : 28);
    address.set([familyOf(host), 0, port >> 8, port & 0xff]);
    address.set(this.#bytesOf(host), isIPv4(host) ? 4 : 8);
    if (bind(fd, address, address.length) < 0 || listen(fd, 1) < 0) {
      if (lastErrno() === EADDRINUSE) return undefined;
      throw this.#failure(`bind to ${host}`);
    }
    const kept = stack.move();
    return { fd, port, [Symbol.dispose]: () => kept.dispose() };
  }

  #bytesOf(host: string): Uint8Array {
    const bytes = new Uint8Array(isIPv4(host) ? 4 : 16);
    if (libc.inet_pton(familyOf(host), cString(host), bytes) === 1) return bytes;
    throw cannot("open a mirror's port", "invalid", `"${host}" is not an IP address`);
  }

  #failure(call: string): RuntimeError {
    return cannot("open a mirror's port", "failed", `${call} fails with error ${lastErrno()}`);
  }
}

/** An instruction of classic BPF. If the condition of a jump holds, it skips the next instruction. */
type Instruction = [operation: number, operand: number];

/**
 * Returns a filter that passes only packets from an IPv4 address, or from the /64 of an IPv6 address: a machine with temporary addresses
 * (RFC 8981) may use another one for each connection.
 */
function sourceFilter(source: Uint8Array): Instruction[] {
  const dropUnless = (value: number): Instruction[] => [[JUMP_IF_EQUAL, value], [RETURN, 0]];
  const [version, start, words] = source.length === 4 ? [4, IPV4_SOURCE, [0]] : [6, IPV6_SOURCE, [0, 4]];
  return [
    [LOAD_BYTE, IP_HEADER],
    [SHIFT_RIGHT, 4],
    ...dropUnless(version),
    ...words.flatMap((at): Instruction[] => [
      [LOAD_WORD, IP_HEADER + start + at],
      ...dropUnless(new DataView(source.buffer).getUint32(at)),
    ]),
    [RETURN, 0xffff_ffff],
  ];
}

/**
 * Encodes a `struct sock_fprog`. The instructions follow the struct in the same buffer, so that they live as
 * long as the pointer to them.
 */
function filterProgram(instructions: Instruction[]): BigUint64Array<ArrayBuffer> {
  const buffer = new ArrayBuffer(16 + 8 * instructions.length);
  const code = new Uint32Array(buffer, 16);
  code.set(
    instructions.flatMap((
      [operation, operand],
    ) => [operation | (operation === JUMP_IF_EQUAL ? 1 << 16 : 0), operand]),
  );
  const program = new BigUint64Array(buffer, 0, 2);
  program.set([BigInt(instructions.length), Deno.UnsafePointer.value(Deno.UnsafePointer.of(code))]);
  return program;
}

function familyOf(host: string): number {
  return isIPv4(host) ? AF_INET : AF_INET6;
}
