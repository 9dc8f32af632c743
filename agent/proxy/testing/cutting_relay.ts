import { setTimeout } from "node:timers/promises";
import { type Random, seededRandom } from "../../../gossip/random.ts";
import { writeAll } from "../../../runtime/lib/streams.ts";
import { accept, type Accepting, stopAccepting } from "../io/accepting.ts";
import { closeQuietly } from "../io/conn.ts";

/**
 * Maximum number of pieces into which this test relay splits the first bytes of a connection, in each
 * direction.
 */
const MAX_CUTS = 6;
/**
 * Maximum pause before this test relay forwards a piece of data, in milliseconds. It is twice the time for
 * which the proxy waits for a client's first bytes.
 */
const MAX_PAUSE_MS = 40;

/**
 * A TCP relay that forwards the first bytes of each direction in pieces of random size, with random pauses, and the rest as it
 * arrives. It forwards half-closes.
 */
export class CuttingRelay implements AsyncDisposable {
  readonly addr: Deno.NetAddr;
  readonly #accepting: Accepting;
  readonly #conns = new Set<Deno.Conn>();
  readonly #running = new Set<Promise<void>>();
  readonly #random: Random;

  constructor(private readonly target: { hostname: string; port: number }, seed: number) {
    const listener = Deno.listen({ hostname: "127.0.0.1", port: 0 });
    this.addr = listener.addr;
    this.#random = seededRandom(seed);
    this.#accepting = accept(listener, (conn) => this.#running.add(this.#relay(conn)));
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await stopAccepting([this.#accepting]);
    this.#conns.forEach(closeQuietly);
    await Promise.all(this.#running);
  }

  async #relay(near: Deno.TcpConn): Promise<void> {
    this.#conns.add(near);
    const far = await Deno.connect(this.target);
    this.#conns.add(far);
    try {
      await Promise.all([[near, far], [far, near]].map(([from, to]) => {
        to.setNoDelay(true);
        return forward(from, to, seededRandom(this.#random.int(1 << 30)));
      }));
    } catch {
      // Ignore the error, which means that one side has reset the connection.
    }
    [near, far].forEach(closeQuietly);
  }
}

async function forward(from: Deno.Conn, to: Deno.Conn, random: Random): Promise<void> {
  const buffer = new Uint8Array(256 * 1024);
  for (let cuts = random.int(MAX_CUTS + 1);; cuts--) {
    const most = cuts > 0 ? 1 + random.int([3, 30, 300][random.int(3)]) : buffer.length;
    const count = await from.read(buffer.subarray(0, most));
    if (count === null) return await to.closeWrite();
    if (cuts >= 0) await setTimeout(random.float() < 0.5 ? 1 : random.int(MAX_PAUSE_MS));
    await writeAll(to, buffer.subarray(0, count));
  }
}
