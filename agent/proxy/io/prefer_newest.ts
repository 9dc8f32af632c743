import type { SocketOption } from "../../../runtime/deno/listeners.ts";

/** Constants of `setsockopt(2)` on Linux. */
const SOL_SOCKET = 1, SO_ATTACH_REUSEPORT_CBPF = 51;
/** BPF instruction that ends a program with a constant result (BPF_RET | BPF_K). */
const RETURN_CONSTANT = 0x06;
/** Size of `struct sock_fprog`, which contains the length and the address of a program, bytes. */
const PROGRAM_BYTES = 16;
/** Size of `struct sock_filter`, an instruction, bytes. */
const INSTRUCTION_BYTES = 8;

/**
 * Returns the socket option that makes the kernel pass all new connections to a new listener of a port while
 * the old listeners are being replaced, by this process or another. `count` is the number of listeners that
 * usually share the port (SO_REUSEPORT).
 *
 * The kernel runs a BPF program that returns the index of the listener for a connection. Listeners are
 * indexed from 0, in the order in which they were opened. This program always returns `count`, the index of
 * the first additional listener. If there is no such listener, the kernel distributes the connections among
 * all listeners.
 *
 * Choosing a random new listener would not work, because the indexes change while the old listeners close.
 * `tcp_migrate_req` alone is not enough either: on Linux 6.18, a client is reset if the handshake completes
 * just as the listener closes.
 *
 * Until the old listeners are closed, one worker therefore accepts all new connections of the port.
 */
export function preferNewest(count: number): SocketOption {
  const bytes = new Uint8Array(PROGRAM_BYTES + INSTRUCTION_BYTES);
  const view = new DataView(bytes.buffer);
  const address = Deno.UnsafePointer.value(Deno.UnsafePointer.of(bytes));
  view.setUint16(0, 1, true); // The number of instructions in the BPF program.
  view.setBigUint64(8, address + BigInt(PROGRAM_BYTES), true);
  view.setUint16(PROGRAM_BYTES, RETURN_CONSTANT, true);
  view.setUint32(PROGRAM_BYTES + 4, count, true);
  return [SOL_SOCKET, SO_ATTACH_REUSEPORT_CBPF, bytes.subarray(0, PROGRAM_BYTES)];
}
