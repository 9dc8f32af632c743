import type net from "node:net";
import { repeat } from "../lib/repeat.ts";

/** How often {@linkcode keepAccepting} repeats `listen`, in milliseconds. */
const INTERVAL_MS = 1_000;
/** Backlog of `listen(2)`. Deno ignores it if the server is already listening. */
const BACKLOG = 511;

/** The part of a server's internal handle that {@linkcode keepAccepting} needs. */
interface Handle {
  listen(backlog: number): number;
}

/**
 * Makes a server accept connections again after the process has run out of file descriptors. If Deno 2.9 cannot accept a
 * connection, it stops watching the server's socket and emits no error, so the server accepts no later connection either. A
 * repeated `listen` on the same handle makes Deno watch the socket again, and has no other effect.
 *
 * Remove when a `net.Server` continues to accept connections after the error EMFILE.
 * See tools/upstream-bugs/deno-server-deaf-after-emfile.sh.
 */
export function keepAccepting(server: net.Server): void {
  const ticks = repeat(() => {
    (server as unknown as { _handle: Handle | null })._handle?.listen(BACKLOG);
  }, { everyMs: INTERVAL_MS });
  server.once("close", () => ticks[Symbol.dispose]());
}
