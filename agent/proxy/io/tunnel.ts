import { writeAll } from "../../../runtime/lib/streams.ts";
import { LARGE_BUFFER_BYTES, SMALL_BUFFER_BYTES } from "./buffers.ts";
import type { WriteHalf } from "./conn.ts";
import type { Source } from "./source.ts";

export interface TunnelEnd {
  conn: WriteHalf;
  source: Source;
}

/**
 * Forwards bytes between two connections and forwards half-closes. Resolves once both directions have ended; rejects if one fails.
 * Closing either connection ends the tunnel. `onBytes` is called with the size and direction of each write.
 *
 * If the upstream has closed its connection, the client still receives everything that the upstream sent before. Data that the client
 * sends meanwhile is discarded, because a close with unread data would reset the client's connection. `onBytes` is then called with 0,
 * so that the caller can limit the time.
 */
export async function tunnel(
  client: TunnelEnd,
  upstream: TunnelEnd,
  onBytes: (bytes: number, direction: "in" | "out") => void,
): Promise<void> {
  const discard = () =>
    client.source.discard(() => {
      onBytes(0, "in");
      return true;
    });
  await Promise.all([
    pump(client.source, upstream.conn, (bytes) => onBytes(bytes, "in"), discard),
    pump(upstream.source, client.conn, (bytes) => onBytes(bytes, "out")),
  ]);
}

/**
 * Forwards one direction of a tunnel. If `to` accepts no more data, calls `onClosed`, or rejects if there is
 * no `onClosed`.
 */
async function pump(
  source: Source,
  to: WriteHalf,
  onBytes: (bytes: number) => void,
  onClosed?: () => Promise<void>,
): Promise<void> {
  for (;;) {
    if (source.buffered === 0) {
      const added = await source.fill();
      if (added >= SMALL_BUFFER_BYTES / 2) await source.fillReady();
    }
    const bytes = source.buffered;
    try {
      if (bytes === 0) return await to.closeWrite();
      await writeAll(to, source.buffer.subarray(source.start, source.end));
    } catch (error) {
      if (onClosed === undefined) throw error;
      return await onClosed();
    }
    source.start += bytes;
    // Large buffers are used only for bulk transfers, because most tunnels are idle most of the time.
    source.resize(bytes >= SMALL_BUFFER_BYTES ? LARGE_BUFFER_BYTES : SMALL_BUFFER_BYTES);
    onBytes(bytes);
  }
}
