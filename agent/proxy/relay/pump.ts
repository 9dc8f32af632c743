import type { BufferPool } from "../io/buffers.ts";
import type { Conn } from "../io/conn.ts";
import { writeAll } from "../io/sink.ts";

/**
 * Size of the read buffer of an idle relayed connection, bytes. A larger buffer is used only while data flows, because most
 * connections, such as those of a database pool, are idle most of the time.
 */
const WAITING_BYTES = 512;
/**
 * Maximum number of large buffers per worker that relays keep between reads. Above it, a relay returns its large buffer to the pool
 * after each read. It then reads the next data into its small buffer first, which costs an additional read and write.
 */
const MAX_LARGE_WAITING = 64;

export interface PumpOptions {
  /** Called with the size of each write and its direction: `in` is towards the workload, `out` towards the client. */
  onBytes: (bytes: number, direction: "in" | "out") => void;
  /** Called when one connection has failed; must close both. */
  onFailure: () => void;
}

/** Forwards the bytes of all relayed TCP connections of a worker. */
export class Pump {
  /** Number of large buffers that the worker's relays use. */
  #large = 0;

  constructor(private readonly buffers: BufferPool) {}

  /**
   * Relays data in both directions and forwards half-closes. Resolves once both directions have ended or a connection has failed.
   * There is no idle timeout.
   */
  async run(client: Conn, workload: Conn, { onBytes, onFailure }: PumpOptions): Promise<void> {
    const inward = this.#forward(client, workload, (bytes) => onBytes(bytes, "in"));
    const outward = this.#forward(workload, client, (bytes) => onBytes(bytes, "out"));
    await Promise.all([inward.catch(onFailure), outward.catch(onFailure)]);
  }

  /**
   * Forwards data until `from` ends or a write to `to` fails. Rejects only if a read fails. A failed write does not close the
   * connections, so that the other direction can still deliver data that was already received, such as the reason for a disconnect.
   */
  async #forward(from: Conn, to: Conn, onBytes: (bytes: number) => void): Promise<void> {
    const waiting = new Uint8Array(WAITING_BYTES);
    let buffer = waiting;
    try {
      for (;;) {
        const count = await from.read(buffer);
        try {
          if (count === null) return await to.closeWrite();
          await writeAll(to, count === buffer.length ? buffer : buffer.subarray(0, count));
        } catch {
          return; // a write may be pending, so the buffer is left to the garbage collector
        }
        onBytes(count);
        if (buffer === waiting && count === buffer.length) {
          buffer = this.buffers.takeLarge();
          this.#large++;
        } else if (buffer !== waiting && (count < WAITING_BYTES || this.#large > MAX_LARGE_WAITING)) {
          this.buffers.give(buffer);
          buffer = waiting;
          this.#large--;
        }
      }
    } finally {
      if (buffer !== waiting) this.#large--;
    }
  }
}
