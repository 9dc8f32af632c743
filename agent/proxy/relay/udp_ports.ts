import { shareUdpPort } from "../../../runtime/deno/listeners.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { addressOf, closeQuietly } from "../io/conn.ts";
import { FairPool, type PoolSlot } from "../io/fair_pool.ts";
import { DATAGRAM_BYTES, type Datagrams, DatagramSender } from "./datagrams.ts";

/**
 * Maximum number of clients of a UDP socket. The limit is necessary because source addresses can be spoofed.
 * At the limit, a new client evicts the oldest client of the address that has the most clients (see
 * `FairPool`).
 */
export const MAX_UDP_CLIENTS = 1_024;
/**
 * Maximum number of pending datagrams per client. Further datagrams are dropped. Datagrams are queued, for
 * example, while the relay connects to the workload.
 */
const MAX_WAITING = 64;
/** Maximum total size of a client's pending datagrams, in bytes. Further datagrams are dropped. */
const MAX_WAITING_BYTES = DATAGRAM_BYTES;

/** An IP address and a port. */
export interface Endpoint {
  hostname: string;
  port: number;
}

/** The datagrams that one client exchanges over a UDP socket that many clients share. */
export interface ClientDatagrams extends Datagrams {
  /** IP address of the client. */
  readonly hostname: string;
}

/** A UDP socket shared by many clients, which are distinguished by source address and port. */
export class UdpPort {
  readonly #socket: Deno.DatagramConn;
  readonly #sender: DatagramSender;
  /** Clients by address and port. */
  readonly #clients = new Map<string, UdpClient>();
  readonly #slots = new FairPool(MAX_UDP_CLIENTS);
  readonly #ended: Promise<void>;

  /**
   * Binds the port. Throws an Error if that fails.
   *
   * - `reuseAddress` binds the port although a socket on a wildcard address has it, if that socket permits it.
   * - `serve` is called with each new client.
   */
  constructor(
    address: Endpoint & { reuseAddress?: boolean },
    private readonly serve: (client: ClientDatagrams) => void,
  ) {
    this.#socket = Deno.listenDatagram({ transport: "udp", ...address });
    this.#sender = new DatagramSender(this.#socket);
    this.#ended = this.#receive();
  }

  /** The bound port; chosen by the kernel if port 0 was requested. */
  get port(): number {
    return (this.#socket.addr as Deno.NetAddr).port;
  }

  async close(): Promise<void> {
    closeQuietly(this.#socket);
    for (const client of this.#clients.values()) client.close();
    await this.#ended;
  }

  async #receive(): Promise<void> {
    const buffer = new Uint8Array(DATAGRAM_BYTES);
    for (;;) {
      try {
        const [datagram, from] = await this.#socket.receive(buffer);
        this.#client(from as Deno.NetAddr).deliver(datagram.slice());
      } catch (error) {
        if (error instanceof Deno.errors.BadResource || error instanceof Deno.errors.Interrupted) return;
        // Ignored: the error means that an earlier datagram could not be delivered.
      }
    }
  }

  #client(address: Deno.NetAddr): UdpClient {
    const key = `${address.hostname} ${address.port}`;
    const known = this.#clients.get(key);
    if (known) return known;
    const client = new UdpClient(this.#sender, address, () => {
      if (this.#clients.get(key) === client) this.#clients.delete(key);
      slot?.release();
    });
    const poolUser = { client: client.hostname, workload: "" };
    const slot: PoolSlot | undefined = this.#slots.take(poolUser, {
      isIdle: true,
      evict: () => client.close(),
    });
    this.#clients.set(key, client);
    this.serve(client);
    return client;
  }
}

/** One client of a {@linkcode UdpPort}, with a queue of pending datagrams. */
class UdpClient implements ClientDatagrams {
  readonly #waiting: Uint8Array[] = [];
  #waitingBytes = 0;
  #reader?: (datagram: Uint8Array | undefined) => void;
  #isClosed = false;

  constructor(
    private readonly sender: DatagramSender,
    private readonly address: Deno.NetAddr,
    private readonly onClose: () => void,
  ) {}

  get hostname(): string {
    return addressOf(this.address);
  }

  deliver(datagram: Uint8Array): void {
    if (this.#reader) {
      this.#reader(datagram);
      this.#reader = undefined;
    } else if (
      this.#waiting.length < MAX_WAITING && this.#waitingBytes + datagram.length <= MAX_WAITING_BYTES
    ) {
      this.#waiting.push(datagram);
      this.#waitingBytes += datagram.length;
    }
  }

  receive(): Promise<Uint8Array | undefined> {
    if (this.#isClosed || this.#waiting.length > 0) {
      const datagram = this.#waiting.shift();
      this.#waitingBytes -= datagram?.length ?? 0;
      return Promise.resolve(datagram);
    }
    return new Promise((resolve) => this.#reader = resolve);
  }

  send(datagram: Uint8Array): void {
    this.sender.send(datagram, this.address);
  }

  close(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.#waiting.length = 0;
    this.#reader?.(undefined);
    this.onClose();
  }
}

/** Wildcard addresses that a port can listen on, and the address families that they include. */
const WILDCARDS: Record<string, readonly string[]> = { "0.0.0.0": ["IPv4"], "::": ["IPv4", "IPv6"] };

/**
 * A published UDP port. Each response is sent from the address that the client sent to, because clients drop
 * responses from other addresses.
 *
 * Deno cannot set the source address of a datagram (IP_PKTINFO of ip(7)). On a wildcard address, the port
 * therefore has an additional socket for each address of the node, which the kernel prefers to the wildcard
 * socket. When the node gets a new address, the first datagram to that address arrives at the wildcard
 * socket, which opens the new socket. Only the response to this datagram may come from another address,
 * unless {@linkcode bindAddresses} was called in time.
 */
export class PublishedUdp {
  /** Sockets of the node's addresses; empty unless the port listens on a wildcard address. */
  readonly #byAddress = new Map<string, UdpPort>();
  readonly #main: UdpPort;
  /**
   * The IP address families for which a separate socket is bound to each of the node's addresses. Empty
   * unless the port listens on a wildcard address.
   */
  #families: readonly string[];

  /** Binds the port. Throws an Error if that fails. `serve` is called with each new client. */
  constructor(private readonly address: Endpoint, private readonly serve: (client: ClientDatagrams) => void) {
    this.#families = WILDCARDS[address.hostname] ?? [];
    this.#main = new UdpPort(address, (client) => {
      this.bindAddresses(); // Open sockets for any new addresses of the node, because the client may have sent its datagram to one.
      serve(client);
    });
    this.bindAddresses();
  }

  async close(): Promise<void> {
    await Promise.all([this.#main, ...this.#byAddress.values()].map((port) => port.close()));
  }

  /** Opens sockets for new addresses of the node, and closes the sockets of removed addresses. */
  bindAddresses(): void {
    if (this.#families.length === 0) return;
    // List the node's addresses that need their own socket. Skip link-local addresses (those with a scope
    // id), because the kernel already picks the right source address for replies from them.
    const present = new Set(
      Deno.networkInterfaces().filter(({ family, scopeid }) => this.#families.includes(family) && !scopeid)
        .map(({ address }) => address),
    );
    for (const [hostname, port] of this.#byAddress) {
      if (present.has(hostname)) continue;
      this.#byAddress.delete(hostname);
      void port.close();
    }
    const added = [...present].filter((hostname) => !this.#byAddress.has(hostname));
    if (added.length === 0) return;
    try {
      shareUdpPort(this.address.port, true);
      for (const hostname of added) this.#bind(hostname);
      shareUdpPort(this.address.port, false);
    } catch (error) {
      this.#families = []; // Stop opening a separate UDP socket for each of the node's addresses, because further attempts would fail too.
      console.error(`proxy: UDP responses may come from another address of this node: ${reasonOf(error)}`);
    }
  }

  #bind(hostname: string): void {
    try {
      const port = new UdpPort({ ...this.address, hostname, reuseAddress: true }, this.serve);
      this.#byAddress.set(hostname, port);
    } catch {
      // Ignore a failure to bind. The IP address was just removed, or is not usable yet. The wildcard socket
      // receives the datagrams for this address.
    }
  }
}
