import { AbortScope } from "./async.ts";

/**
 * Like `Deno.connect`, and rejects with the reason of `signal` if that aborts. If it aborts just as the connection is established,
 * Deno 2.9 rejects too, but keeps the socket open for ever. That is likely with a short timeout on a busy machine.
 *
 * Remove when findings/deno-connect-timeout-keeps-socket.sh fails.
 */
export async function connectTcp(
  { signal, ...options }: Deno.ConnectOptions & { signal: AbortSignal },
): Promise<Deno.TcpConn> {
  signal.throwIfAborted();
  using attempt = new AbortScope([signal]);
  // Deno calls this when it has the connection, and would drop it.
  attempt.signal.throwIfAborted = () => {};
  const connection = await Deno.connect({ ...options, signal: attempt.signal }).catch((error) => {
    signal.throwIfAborted();
    throw error;
  });
  if (!signal.aborted) return connection;
  connection.close();
  throw signal.reason;
}
