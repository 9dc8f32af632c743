import type net from "node:net";
import type tls from "node:tls";
import { nodeModule } from "./modules.ts";

/** Timeout for establishing a connection, in milliseconds. */
const CONNECT_MS = 15_000;

/** The part of a socket's internal handle that {@linkcode connectTls} needs. */
interface Handle {
  setHandle(owner: object): void;
}

/**
 * Like `tls.connect`, but without a memory leak of Deno 2.9. If a socket is closed before TCP has connected,
 * its native handle keeps a reference to the socket forever. Each attempt to reach a dead node would thus
 * leak a socket and its listeners. This function points the handle at an empty object instead.
 *
 * Remove when tools/upstream-bugs/deno-tls-socket-kept-after-refusal.sh fails.
 */
export function connectTls(options: tls.ConnectionOptions): tls.TLSSocket {
  const socket = nodeModule("node:tls").connect(options);
  const { _handle: handle } = socket as unknown as { _handle: Handle | null };
  const release = () => handle?.setHandle({});
  return socket.once("close", release).once("connect", () => socket.off("close", release));
}

/**
 * Waits for a socket to emit `event`. The error listener stays attached afterwards, because an unhandled
 * socket error would crash the process.
 */
export function opened<S extends net.Socket>(socket: S, event: string): Promise<S> {
  const { promise, resolve, reject } = Promise.withResolvers<S>();
  const timer = setTimeout(() => socket.destroy(new Error("it did not respond in time")), CONNECT_MS);
  socket.on("error", reject);
  socket.once("close", () => reject(new Error("the connection was closed during the handshake")));
  socket.once(event, () => resolve(socket));
  return promise.finally(() => clearTimeout(timer));
}
