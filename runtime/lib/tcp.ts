import { AbortScope } from "./async.ts";

/**
 * Like `Deno.connect`, but rejects with the signal's reason on abort, and does not leak the socket. If the
 * signal aborts just as the connection is established, Deno 2.9 rejects but keeps the socket open forever.
 * That is likely with a short timeout on a busy machine.
 *
 * Remove when tools/upstream-bugs/deno-connect-timeout-keeps-socket.sh fails.
 */
export async function connectTcp(
  { signal, ...options }: Deno.ConnectOptions & { signal: AbortSignal },
): Promise<Deno.TcpConn> {
  signal.throwIfAborted();
  using attempt = new AbortScope([signal]);
  // Disable `throwIfAborted`. Deno calls it once the connection is established, and would leak the connection
  // if it threw.
  attempt.signal.throwIfAborted = () => {};
  const connection = await Deno.connect({ ...options, signal: attempt.signal }).catch((error) => {
    signal.throwIfAborted();
    throw error;
  });
  if (!signal.aborted) return connection;
  connection.close();
  throw signal.reason;
}
