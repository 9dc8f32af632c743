import { closeQuietly } from "../io/conn.ts";
import type { Deadlines, Watched } from "../io/deadlines.ts";

/** Idle timeout of a datagram relay, milliseconds. The client is then forgotten. */
export const DATAGRAM_IDLE_MS = 60_000;
/**
 * Maximum total size of the datagrams that wait to be sent on a socket, in bytes. Further datagrams are
 * dropped.
 */
export const MAX_PENDING_BYTES = 256 * 1024;
/**
 * Estimated memory overhead of a pending datagram, in bytes. The overhead counts towards the limit, so that a
 * flood of empty datagrams is bounded too.
 */
export const PENDING_OVERHEAD_BYTES = 128;
/** Size of a buffer that fits any datagram (RFC 768), bytes. */
export const DATAGRAM_BYTES = 64 * 1024;

/**
 * One side of a UDP relay: a client or a workload. Like UDP, it drops datagrams that cannot be sent
 * immediately.
 */
export interface Datagrams {
  /**
   * Returns the next datagram, or undefined once this side is closed. Each datagram has a fresh buffer,
   * because a send of the previous datagram may be pending.
   */
  receive(): Promise<Uint8Array | undefined>;
  send(datagram: Uint8Array): void;
  close(): void;
}

/** Relays datagrams in both directions until one side closes or the idle timeout ({@linkcode DATAGRAM_IDLE_MS}) expires. */
export async function exchangeDatagrams(
  client: Datagrams,
  workload: Datagrams,
  { deadlines, onBytes }: {
    deadlines: Deadlines;
    onBytes: (bytes: number, direction: "in" | "out") => void;
  },
): Promise<void> {
  const close = () => {
    client.close();
    workload.close();
  };
  const idle: Watched = { deadlineMs: deadlines.nowMs + DATAGRAM_IDLE_MS, onDeadline: close };
  const forward = async (from: Datagrams, to: Datagrams, direction: "in" | "out") => {
    for (let datagram = await from.receive(); datagram; datagram = await from.receive()) {
      idle.deadlineMs = deadlines.nowMs + DATAGRAM_IDLE_MS;
      onBytes(datagram.length, direction);
      to.send(datagram);
    }
    close();
  };
  deadlines.add(idle);
  try {
    await Promise.all([forward(client, workload, "in"), forward(workload, client, "out")]);
  } finally {
    deadlines.remove(idle);
    close();
  }
}

/**
 * Sends datagrams on a UDP socket. If the link is slower than the sender, keeps the pending datagrams in
 * order and drops the excess. Deno alone would queue them without limit and send them in any order.
 */
export class DatagramSender {
  #pendingBytes = 0;
  #sent: Promise<void> = Promise.resolve();

  constructor(private readonly socket: Pick<Deno.DatagramConn, "send">) {}

  send(datagram: Uint8Array, to: Deno.NetAddr): void {
    const bytes = datagram.length + PENDING_OVERHEAD_BYTES;
    if (this.#pendingBytes + bytes > MAX_PENDING_BYTES) return;
    this.#pendingBytes += bytes;
    const done = () => void (this.#pendingBytes -= bytes);
    // Send errors are ignored, because UDP clients retry.
    this.#sent = this.#sent.then(() => this.socket.send(datagram, to)).then(done, done);
  }
}

/** A UDP socket that exchanges datagrams with one port of a workload. */
export class WorkloadDatagrams implements Datagrams {
  readonly #socket: Deno.DatagramConn;
  readonly #sender: DatagramSender;
  readonly #buffer = new Uint8Array(DATAGRAM_BYTES);

  /** `source` is the IPv4 address to send from. Throws if this machine does not have that address. */
  constructor(private readonly workload: { hostname: string; port: number }, source = "0.0.0.0") {
    this.#socket = Deno.listenDatagram({ transport: "udp", hostname: source, port: 0 });
    this.#sender = new DatagramSender(this.#socket);
  }

  async receive(): Promise<Uint8Array | undefined> {
    try {
      for (;;) {
        const [datagram, from] = await this.#socket.receive(this.#buffer);
        const { hostname, port } = from as Deno.NetAddr;
        if (hostname === this.workload.hostname && port === this.workload.port) return datagram.slice();
      }
    } catch {
      return undefined; // receiving fails once the socket is closed
    }
  }

  send(datagram: Uint8Array): void {
    this.#sender.send(datagram, { transport: "udp", ...this.workload });
  }

  close(): void {
    closeQuietly(this.#socket);
  }
}
