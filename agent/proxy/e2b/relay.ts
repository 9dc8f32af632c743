/** The proxy's end of the protocol in runtime/contract/relay.ts. */

import { RELAY_KEY_LENGTH, RelayStatus } from "../../../runtime/contract/relay.ts";
import { untilAborted } from "../../../runtime/lib/async.ts";
import { writeAll } from "../../../runtime/lib/streams.ts";
import { latin1, latin1Bytes } from "../http1/bytes.ts";
import { closeQuietly, type Conn } from "../io/conn.ts";
import type { RelayedSandboxPort } from "../types.ts";
import { closedPort } from "./errors.ts";

/** Turns a connection to a sandbox's relay into one to a port of the sandbox. After a failure, closes it and throws. */
export async function enterRelay(
  conn: Conn,
  { id, port, keys }: RelayedSandboxPort,
  signal: AbortSignal,
): Promise<void> {
  try {
    await writeAll(conn, latin1Bytes(keys.greeting + String(port).padStart(5, "0")));
    const bytes = new Uint8Array(RELAY_KEY_LENGTH + 1);
    for (let at = 0; at < bytes.length;) {
      at += await untilAborted(conn.read(bytes.subarray(at)), signal) ?? Infinity;
    }
    const answer = latin1(bytes, 0, bytes.length);
    if (answer === keys.answer + RelayStatus.closed) throw closedPort(id, port);
    if (answer !== keys.answer + RelayStatus.open) throw new Error("the relay has not answered with its key");
  } catch (error) {
    closeQuietly(conn);
    throw error;
  }
}
