import type { Host } from "./host.ts";
import type { Process } from "./scheduler.ts";

/** Linux's first timeouts of a SYN and of data, and the limit up to which they double; milliseconds. */
export const [SYN_RTO_MS, MIN_RTO_MS, MAX_RTO_MS] = [1_000, 200, 120_000];

/** What one end of a connection tells the other. */
export type Segment = Uint8Array | "accepted" | "end" | "ECONNREFUSED" | "ECONNRESET";

/** One end of a TCP connection, in the kernel. It delivers in order and retransmits with backoff, but has no flow control. */
export class TcpEnd {
  onSegment: (segment: Segment) => void = () => {};
  /** Set once the connection is established. */
  peer: TcpEnd | undefined;
  readonly #kernel: Process;
  readonly #unsent: Segment[] = [];
  #isClosed = false;

  constructor(readonly host: Host, readonly port = host.freePort()) {
    this.#kernel = host.kernel!;
  }

  /** Sends SYNs until one is answered, which the other kernel does whatever its processes do. */
  connect(to: { host: string; port: number }, timeoutMs = SYN_RTO_MS): void {
    if (this.#isClosed) return;
    const cancel = this.#kernel.after(timeoutMs, () => this.connect(to, Math.min(2 * timeoutMs, MAX_RTO_MS)));
    this.host.send(this.host.resolve(to.host), (server) =>
      server.send(this.host, () => {
        if (this.#isClosed || !server.kernel) return;
        cancel();
        const accept = server.tcp.get(to.port);
        if (accept === undefined) return this.onSegment("ECONNREFUSED");
        this.peer = Object.assign(new TcpEnd(server, to.port), { peer: this });
        accept(this.peer);
        this.onSegment("accepted");
      }));
  }

  send(segment: Segment): void {
    if (this.peer !== undefined && this.#unsent.push(segment) === 1) this.#transmit(MIN_RTO_MS);
  }

  close(): void {
    if (!this.#isClosed) this.send("end");
    this.#isClosed = true;
  }

  #transmit(timeoutMs: number): void {
    const count = this.#unsent.length, largestBytes = Math.max(...this.#unsent.map(({ length }) => length));
    if (!this.#kernel.isAlive || this.host.send(this.peer!.host, () => this.#arrive(count), largestBytes)) {
      return;
    }
    this.#kernel.after(timeoutMs, () => this.#transmit(Math.min(2 * timeoutMs, MAX_RTO_MS)));
  }

  #arrive(count: number): void {
    const peer = this.peer!, segments = this.#unsent.splice(0, count);
    if (this.#unsent.length > 0) this.#transmit(MIN_RTO_MS);
    if (!peer.#kernel.isAlive) peer.host.send(this.host, () => this.onSegment("ECONNRESET"));
    else if (!peer.#isClosed) segments.forEach((segment) => peer.onSegment(segment));
    else if (segments.some((segment) => segment instanceof Uint8Array)) peer.send("ECONNRESET");
  }
}
