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
/** Size of the largest echo, which fills an Ethernet frame; bytes. */
export const FULL_ECHO_BYTES = 1_500;
/** Time after which either side closes the connection, milliseconds. */
const ECHO_MS = 3_000;

/** Reports whether the agent at an address returns a message of this size in time, and before `signal` aborts. Never throws. */
export async function echoes(
  { host, port }: HostPort,
  { sizeBytes, signal }: { sizeBytes: number; signal: AbortSignal },
): Promise<boolean> {
  if (signal.aborted) return false;
  using scope = new AbortScope([signal], { timeoutMs: ECHO_MS, ignoresStalls: true });
  const socket = net.connect({ host, port }).setNoDelay(true);
  let missingBytes = sizeBytes;
  return await new Promise<boolean>((resolve) => {
    const fail = () => resolve(false);
    scope.signal.addEventListener("abort", fail);
    socket.on("error", fail).on("close", fail);
    socket.on("connect", () => socket.write(new Uint8Array(sizeBytes).fill(ECHO)));
    socket.on("data", ({ length }) => (missingBytes -= length) <= 0 && resolve(true));
  }).finally(() => socket.destroy());
}

/** Returns what a connection sends, and closes it if that is more than {@linkcode FULL_ECHO_BYTES}. */
export function answerEcho(socket: net.Socket): void {
  const timer = setTimeout(() => socket.destroy(), ECHO_MS);
  let leftBytes = FULL_ECHO_BYTES;
  socket.once("close", () => clearTimeout(timer)).once("end", () => socket.destroy());
  socket.on("data", (bytes) => (leftBytes -= bytes.length) < 0 ? socket.destroy() : socket.write(bytes));
}
