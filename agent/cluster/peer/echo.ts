/**
 * An echo on the cluster port, which shows whether a link passes full-sized packets. It uses TCP, because a network that clamps the
 * segment size works although it drops large datagrams. It has a connection of its own, because a lost packet would block all calls.
 *
 * @module
 */
import net from "node:net";
import { AbortScope } from "../../../runtime/lib/async.ts";
import type { HostPort } from "../../config.ts";

/** First byte of a connection for an echo. Neither TLS nor a memberlist stream starts with it. */
export const ECHO = 0x45;
/**
 * Sizes of the messages that test a link, bytes. The first is one large segment, because virtual switches let a burst of several pass
 * whatever their MTU. The second exceeds a standard frame, for interfaces with jumbo frames.
 */
export const FULL_SIZES: readonly number[] = [1_420, 1_500];
/** Sizes of messages that any link passes, bytes. */
export const SMALL_SIZES: readonly number[] = [1];
/** Most that one connection gets back, bytes. */
export const MAX_ECHO_BYTES = 3_000;
/** Time after which either side closes the connection, milliseconds. It lets a kernel that probes the MTU find it in both directions. */
export const ECHO_MS = 8_000;

/** Reports whether the agent at an address returns messages of these sizes, one after the other, in time, and before `signal` aborts. Never throws. */
export async function echoes(
  { host, port }: HostPort,
  { sizes, signal, timeoutMs = ECHO_MS }: {
    sizes: readonly number[];
    signal: AbortSignal;
    timeoutMs?: number;
  },
): Promise<boolean> {
  if (signal.aborted) return false;
  using scope = new AbortScope([signal], { timeoutMs, ignoresStalls: true });
  const socket = net.connect({ host, port }).setNoDelay(true);
  const unsent = [...sizes];
  let missingBytes = 0;
  return await new Promise<boolean>((resolve) => {
    const fail = () => resolve(false);
    const sendNext = () => {
      if (unsent.length === 0) return resolve(true);
      missingBytes = unsent.shift()!;
      socket.write(new Uint8Array(missingBytes).fill(ECHO));
    };
    scope.signal.addEventListener("abort", fail);
    socket.on("error", fail).on("close", fail);
    socket.on("connect", sendNext);
    socket.on("data", ({ length }) => (missingBytes -= length) <= 0 && sendNext());
  }).finally(() => socket.destroy());
}

/** Returns what a connection sends, and closes it if that is more than {@linkcode MAX_ECHO_BYTES}. */
export function answerEcho(socket: net.Socket): void {
  const timer = setTimeout(() => socket.destroy(), ECHO_MS);
  let leftBytes = MAX_ECHO_BYTES;
  socket.once("close", () => clearTimeout(timer)).once("end", () => socket.destroy());
  socket.on("data", (bytes) => (leftBytes -= bytes.length) < 0 ? socket.destroy() : socket.write(bytes));
}
