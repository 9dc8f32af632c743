import { Buffer } from "node:buffer";
import type { Socket } from "node:net";
import { Duplex } from "node:stream";
import { sleep } from "../lib/async.ts";

/**
 * Maximum number of a client's bytes that are passed to the server at once. This limits how much work the
 * server does before the client's rate limit can pause it.
 */
const SLICE_BYTES = 512;
/**
 * Clients are rate-limited by the processing time that they are assumed to cause. This is the time charged
 * for each new connection, and for each chunk of input, in milliseconds.
 */
const INPUT_COST_MS = 2;
/**
 * Number of output bytes that cost one millisecond of a client's rate limit, which is measured in time. Each
 * write to the client costs one further millisecond.
 */
const OUTPUT_BYTES_PER_MS = 4096;
/**
 * Time that each piece of a write costs against a client's rate limit, in milliseconds. A log line in an HTTP
 * chunk is written in four pieces.
 */
const PIECE_COST_MS = 0.025;
/**
 * Burst allowance of a client's rate limit, which is measured in processing time: the most that an idle
 * client can save up, in milliseconds. Ordinary use stays within it, and is not slowed down.
 */
const BURST_MS = 1_000;
/** Maximum size of the output that a client has not read yet, in bytes. A further write closes its connection. */
export const MAX_UNREAD_BYTES = 32 << 20;

/**
 * Limits the rate of all connections of one untrusted client. An HTTP server parses whatever arrives before a
 * request handler can object, so a handler alone cannot limit floods of pipelined requests, bodies or
 * malformed requests. A client that exceeds the rate is slowed down, and loses no request.
 */
export class PacedConnections {
  /**
   * Each piece of the client's input and output costs some time. This is when the costs so far will have been
   * paid off, on the clock of `performance.now`.
   */
  #chargedUntilMs = -Infinity;
  #unreadBytes = 0;

  /**
   * Returns a rate-limited stream that the server must use in place of `socket`. Closing either one closes
   * the other.
   */
  wrap(socket: Socket): Duplex {
    const closed = new AbortController();
    const charge = (ms: number) => this.#charge(ms, closed.signal);
    const slices = slicesOf(socket, () => charge(INPUT_COST_MS));
    const paced = new Duplex({
      read() {
        slices.next().then(({ value }) => paced.push(value ?? null)).catch(() => paced.destroy());
      },
      writev: (chunks, done) => {
        const data = Buffer.concat(chunks.map(({ chunk }) => chunk));
        const costMs = 1 + data.length / OUTPUT_BYTES_PER_MS + chunks.length * PIECE_COST_MS;
        this.#write(socket, data).then(() => charge(costMs)).then(() => done(), done);
      },
      final: () => socket.end(() => paced.destroy()),
      destroy(error, done) {
        closed.abort();
        socket.destroy();
        done(error);
      },
    });
    socket.on("error", () => paced.destroy()).once("close", () => paced.destroy());
    return paced;
  }

  async #write(socket: Socket, data: Uint8Array): Promise<void> {
    if (this.#unreadBytes > MAX_UNREAD_BYTES) throw new Error("the client does not read its responses");
    const written = Promise.withResolvers<void>();
    const finish = () => written.resolve();
    this.#unreadBytes += data.length;
    socket.once("close", finish).write(data, finish);
    await written.promise;
    socket.off("close", finish);
    this.#unreadBytes -= data.length;
  }

  async #charge(ms: number, signal: AbortSignal): Promise<void> {
    const nowMs = performance.now();
    this.#chargedUntilMs = Math.max(this.#chargedUntilMs, nowMs - BURST_MS) + ms;
    if (this.#chargedUntilMs > nowMs) await sleep(this.#chargedUntilMs - nowMs, signal);
  }
}

/** Yields a socket's input in slices. Calls `pause` before the first read, and before each slice. */
async function* slicesOf(socket: Socket, pause: () => Promise<void>): AsyncGenerator<Uint8Array, undefined> {
  await pause();
  for await (const chunk of socket.iterator({ destroyOnReturn: false })) {
    for (let start = 0; start < chunk.length; start += SLICE_BYTES) {
      await pause();
      yield chunk.subarray(start, start + SLICE_BYTES);
    }
  }
}
