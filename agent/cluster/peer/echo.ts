/**
 * An echo service on the cluster port, used to test whether a link passes full-sized packets. The echo uses
 * TCP rather than UDP: a network that drops large datagrams but clamps the TCP segment size works for the
 * cluster's traffic, and must pass the test. Each test opens a separate connection, because a lost packet
 * would block all calls on a shared one.
 *
 * @module
 */
import net from "node:net";
import { AbortScope } from "../../../runtime/lib/async.ts";
import type { HostPort } from "../../config.ts";

/** First byte of an echo connection. Neither TLS nor a memberlist stream starts with this byte. */
export const ECHO = 0x45;
/**
 * Sizes of the messages that test a link for MTU problems, in bytes. The first fits into one large TCP
 * segment. A longer message would not do, because virtual switches pass a burst of several segments
 * regardless of their MTU. The second exceeds a standard Ethernet frame, to test interfaces with jumbo
 * frames.
 */
export const FULL_SIZES: readonly number[] = [1_420, 1_500];
/** Sizes of the echo test's messages that are small enough to pass any network link, in bytes. */
export const SMALL_SIZES: readonly number[] = [1];
/** Maximum number of bytes that an agent echoes back on one test connection. */
export const MAX_ECHO_BYTES = 3_000;
/**
 * Timeout after which either side closes an echo connection, in milliseconds. It is long enough for the
 * kernel's MTU probing to finish in both directions.
 */
export const ECHO_MS = 8_000;

/**
 * Sends messages of the given sizes to an agent, one after the other. Returns whether all were echoed before
 * the timeout and before `signal` aborted. Never throws.
 */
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

/**
 * Echoes the data received on a connection. Closes the connection if the data exceeds {@linkcode
 * MAX_ECHO_BYTES}.
 */
export function answerEcho(socket: net.Socket): void {
  const timer = setTimeout(() => socket.destroy(), ECHO_MS);
  let leftBytes = MAX_ECHO_BYTES;
  socket.once("close", () => clearTimeout(timer)).once("end", () => socket.destroy());
  socket.on("data", (bytes) => (leftBytes -= bytes.length) < 0 ? socket.destroy() : socket.write(bytes));
}
