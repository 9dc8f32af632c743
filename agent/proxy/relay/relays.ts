import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { WorkerContext } from "../context.ts";
import { isPeerFailure } from "../io/accepting.ts";
import type { BufferPool } from "../io/buffers.ts";
import { closeQuietly, type Conn, writeAll } from "../io/conn.ts";
import { isWithin } from "../io/deadlines.ts";
import type { Source } from "../io/source.ts";
import { type Balancer, type Load, readmit } from "../routing/balancer.ts";
import { type Holder, type Occupant, Shares } from "../io/shares.ts";
import type { Attempt, LocalWorkload } from "../sleep/local_workloads.ts";
import type { RelayTable, RelayTarget } from "../types.ts";
import { type Datagrams, exchangeDatagrams, StreamDatagrams } from "./datagrams.ts";
import type { RelayDialer } from "./dialer.ts";
import { parseRelayRequest, RelayAnswer, type RelayRequest } from "./request.ts";

export interface RelaysOptions {
  context: Pick<
    WorkerContext,
    "buffers" | "closer" | "counters" | "deadlines" | "workloads" | "limits" | "notices" | "now" | "total"
  >;
  dialer: RelayDialer;
  /** Chooses the replicas of services. */
  balancer: Balancer;
}

/**
 * Destination of relayed connections: a port of a workload, and the targets that serve it, in order of preference. Targets with
 * different ids are replicas of a service and share the load. Targets with the same id are alternative routes to one replica.
 */
export interface Destination {
  port: number;
  targets: readonly RelayTarget[];
}

/** Where a client comes from and where it goes. */
export interface Ends {
  /** IP address of the client. */
  address: string;
  /** Returns the current destination. */
  find: () => Destination;
}

/** The relayed TCP connections and UDP clients of one worker, including those from other nodes. */
export class Relays {
  readonly #open = new Set<Relay>();
  /** Addresses of this node's workloads by id. */
  #addresses: ReadonlyMap<string, string> = new Map();
  /** Resolved by the next {@linkcode Relays.apply}. */
  #changed = Promise.withResolvers<void>();
  #isStopped = false;
  readonly #pools: Record<Protocol, Shares>;
  readonly #pump: Pump;

  constructor(private readonly options: RelaysOptions) {
    const { buffers, limits, total } = options.context;
    this.#pump = new Pump(buffers);
    this.#pools = {
      tcp: new Shares(limits.maxRelays, total),
      udp: new Shares(limits.maxDatagramClients, total),
    };
  }

  /**
   * Replaces the addresses of this node's workloads. Resets the connections to workloads that were removed or have a new address.
   */
  apply({ workloads, services, published, slowWakers }: RelayTable): void {
    this.options.dialer.slowWakers = new Set(slowWakers);
    const targets = [...services, ...published].flatMap((one) => one.targets);
    this.options.balancer.retain(new Set(targets.map(({ id }) => id)));
    const before = this.#addresses;
    this.#addresses = new Map(workloads.map(({ id, address }) => [id, address]));
    for (const relay of this.#open) {
      const { localId } = relay;
      if (localId !== undefined && before.get(localId) !== this.#addresses.get(localId)) relay.abort();
    }
    this.#changed.resolve();
    this.#changed = Promise.withResolvers();
  }

  /** Resets all connections, so that their clients reconnect through another node immediately. */
  stop(): void {
    this.#isStopped = true;
    for (const relay of this.#open) relay.abort();
  }

  /**
   * Relays a client's connection to the first target of `find()` that accepts it. If no target does, the workload may be moving or
   * restarting. The client then waits up to `staleRouteWaitMs` for a new relay table.
   */
  async serve(client: Conn, ends: Ends): Promise<void> {
    const { dialer } = this.options;
    const isAdmitted = await this.#run(client, { protocol: "tcp", holder: holderOf(ends) }, async (relay) => {
      const workload = await this.#connectSoon(relay, ends.find, (...to) => dialer.connect(...to));
      if (workload) await this.#relay(relay, client, workload);
    });
    if (!isAdmitted) closeQuietly(client);
  }

  /** Relays the datagrams of a client to the first target that can be reached, like {@linkcode Relays.serve}. */
  async serveDatagrams(client: Datagrams, ends: Ends): Promise<void> {
    const { dialer } = this.options;
    const isAdmitted = await this.#run(client, { protocol: "udp", holder: holderOf(ends) }, async (relay) => {
      const workload = await this.#connectSoon(relay, ends.find, (...to) => dialer.datagrams(...to));
      if (workload) await this.#exchange(client, workload);
    });
    if (!isAdmitted) client.close();
  }

  /** Serves a stream from another node, which starts with a relay request. */
  async serveHop(source: Source): Promise<void> {
    try {
      const request = await readRequest(source);
      const stream = source.handOver();
      if (!request) return closeQuietly(stream);
      const { protocol, client, id: workload } = request;
      const isAdmitted = await this.#run(
        stream,
        { protocol, holder: { client, workload } },
        (relay) => this.#serveLocal(relay, stream, request),
      );
      if (!isAdmitted) await refuse(stream, RelayAnswer.full);
    } finally {
      source.release();
    }
  }

  /**
   * Runs `work` with a new relay for a client, then closes the relay. Returns false without running `work` if it gets no place,
   * or the proxy is shutting down.
   */
  async #run(
    client: Client,
    { protocol, holder }: { protocol: Protocol; holder: Holder },
    work: (relay: Relay) => Promise<void>,
  ): Promise<boolean> {
    const { counters, notices } = this.options.context;
    const relay = new Relay(client, { address: holder.client, protocol }, this.options.context);
    using place = this.#isStopped ? undefined : this.#pools[protocol].take(holder, relay);
    if (place === undefined) {
      counters.relaysRefused++;
      return false;
    }
    this.#open.add(relay);
    counters.openRelays++;
    try {
      await work(relay);
    } catch (error) {
      if (!isPeerFailure(error)) notices.fault(error);
    } finally {
      relay.close();
      this.#open.delete(relay);
      counters.openRelays--;
    }
    return true;
  }

  async #serveLocal(relay: Relay, stream: Conn, { id, port, protocol }: RelayRequest): Promise<void> {
    const { dialer } = this.options;
    const hostname = this.#addresses.get(id);
    if (hostname === undefined) return await refuse(stream, RelayAnswer.notHere);
    const target: RelayTarget = { id, upstream: { kind: "local", hostname } };
    const connected = () => writeAll(stream, Uint8Array.of(RelayAnswer.connected));
    if (protocol === "udp") {
      const workload = await this.#connect(relay, { target, port }, (...to) => dialer.datagrams(...to));
      if (!workload) return await refuse(stream, RelayAnswer.unreachable);
      await connected();
      return await this.#exchange(new StreamDatagrams(stream), workload);
    }
    const workload = await this.#connect(relay, { target, port }, (...to) => dialer.connect(...to));
    if (!workload) return await refuse(stream, RelayAnswer.unreachable);
    await connected();
    await this.#relay(relay, stream, workload);
  }

  #relay(relay: Relay, client: Conn, workload: Conn): Promise<void> {
    return this.#pump.run(client, workload, { onBytes: this.#count, onFailure: () => relay.abort() });
  }

  #exchange(client: Datagrams, workload: Datagrams): Promise<void> {
    return exchangeDatagrams(client, workload, {
      deadlines: this.options.context.deadlines,
      onBytes: this.#count,
    });
  }

  readonly #count = (bytes: number, direction: "in" | "out") => {
    const { counters } = this.options.context;
    if (direction === "in") counters.bytesIn += bytes;
    else counters.bytesOut += bytes;
  };

  async #connectSoon<T extends Closable>(
    relay: Relay,
    find: () => Destination,
    connect: Connect<T>,
  ): Promise<T | undefined> {
    const { limits, now } = this.options.context;
    const endMs = now() + limits.staleRouteWaitMs;
    for (;;) {
      const changed = this.#changed.promise;
      const { targets, port } = find();
      for (const { target, load } of this.#attempts(targets)) {
        const workload = await this.#connect(relay, { target, port }, connect);
        if (workload && load) relay.occupy(load);
        if (workload || relay.isClosed) return workload;
        if (load) this.options.balancer.failed(load);
      }
      if (!await isWithin(changed, endMs - now()) || relay.isClosed) return undefined;
    }
  }

  /** Yields targets in the order of connection attempts. `load` is set only if there are several replicas. */
  *#attempts(targets: readonly RelayTarget[]): Generator<{ target: RelayTarget; load?: Load }> {
    const { balancer } = this.options;
    const byId = targets.length < 2 ? undefined : Map.groupBy(targets, ({ id }) => id);
    if (byId === undefined || byId.size === 1) return yield* targets.map((target) => ({ target }));
    const replicas = Array.from(byId, ([id, targets]) => ({ targets, load: balancer.load(id) }));
    while (replicas.length > 0) {
      const replica = balancer.choose(replicas);
      replicas.splice(replicas.indexOf(replica), 1);
      balancer.use(replica.load);
      for (const target of replica.targets) yield { target, load: replica.load };
    }
  }

  /** Connects to a target. Returns undefined and logs the reason if that fails. */
  async #connect<T extends Closable>(
    relay: Relay,
    { target, port }: { target: RelayTarget; port: number },
    connect: Connect<T>,
  ): Promise<T | undefined> {
    const { counters, notices } = this.options.context;
    const { id, upstream } = target;
    relay.localId = upstream.kind === "local" ? id : undefined;
    relay.use(upstream.kind === "local" ? this.options.context.workloads.of(upstream.hostname) : undefined);
    try {
      return relay.connected(
        await connect(target, port, { signal: relay.connecting!.signal, client: relay.address }),
      );
    } catch (error) {
      if (relay.isClosed) return undefined;
      counters.relaysFailed++;
      const node = upstream.kind === "peer" ? upstream.node : "this one";
      const fields = { workload: id, port, node, reason: reasonOf(error) };
      notices.warn(`relay ${id} ${port}`, "cannot connect to a workload", fields);
      return undefined;
    }
  }
}

type Protocol = RelayRequest["protocol"];
type Closable = { close(): void };
/** A client's connection. `isTaken` means that it is now served as HTTP, so it stays open when the relay ends. */
type Client = Closable & { isTaken?: boolean };
type Connect<T> = (target: RelayTarget, port: number, attempt: Attempt) => Promise<T>;

/** Returns the holder of a new relay. The replicas of a service count under the id of the first one. */
function holderOf({ address, find }: Ends): Holder {
  return { client: address, workload: find().targets[0]?.id ?? "" };
}

/** A relayed connection. */
class Relay implements Occupant {
  /** IP address of the client. */
  readonly address: string;
  /** True for a UDP client, whose next datagram opens a new relay. */
  readonly isIdle: boolean;
  /** Id of the workload if it runs on this node. */
  localId?: string;
  isClosed = false;
  /** Load of the connected replica; absent if there is only one replica. */
  #load?: Load;
  /**
   * Cancels the pending connection attempt when the relay closes. Absent once connected, to save memory with thousands of relays.
   */
  connecting?: AbortController = new AbortController();
  #workload?: Closable;

  /** Counters of the workload; absent if it runs on another node. */
  #used?: LocalWorkload;

  constructor(
    private readonly client: Client,
    { address, protocol }: { address: string; protocol: Protocol },
    private readonly context: Pick<WorkerContext, "closer" | "counters" | "workloads">,
  ) {
    this.address = address;
    this.isIdle = protocol === "udp";
  }

  /**
   * Adds the relay to the counters of `workload`, and removes it from those of the previous workload. `workload` is undefined if the new
   * workload runs on another node.
   */
  use(workload: LocalWorkload | undefined): void {
    const { workloads } = this.context;
    if (this.#used !== undefined) workloads.leave(this.#used, { isLasting: true });
    if (workload !== undefined) {
      workload.inUse++;
      workloads.setLasting(workload, true);
    }
    this.#used = workload;
  }

  /** Adds the connection to the load of the replica that has accepted it. */
  occupy(load: Load): void {
    if (load.failures > 0) readmit(load);
    if (this.isClosed) return;
    load.inFlight++;
    this.#load = load;
  }

  /**
   * Stores the established connection to the workload, so that it is closed together with the relay. If the relay is already
   * closed, closes the connection immediately. Returns the connection.
   */
  connected<T extends Closable>(workload: T): T {
    this.#workload = workload;
    this.connecting = undefined;
    if (this.isClosed) closeQuietly(workload);
    return workload;
  }

  /** Closes both connections gracefully, unlike `abort`. */
  close(): void {
    this.#end(closeQuietly);
  }

  /** Resets both connections. */
  abort(): void {
    this.#end((conn) => this.context.closer.reset(conn));
  }

  evict(): void {
    this.context.counters.evicted++;
    this.abort();
  }

  #end(close: (conn: Closable) => void): void {
    if (this.isClosed) return;
    this.isClosed = true;
    this.connecting?.abort();
    this.use(undefined);
    if (this.#load) this.#load.inFlight--;
    if (!this.client.isTaken) close(this.client);
    if (this.#workload) close(this.#workload);
  }
}

/**
 * Reads the relay request at the start of a stream. Returns undefined if the stream ends early, or if the peer sends more data
 * without waiting for the response.
 */
async function readRequest(source: Source): Promise<RelayRequest | undefined> {
  for (;;) {
    const parsed = parseRelayRequest(source.buffer.subarray(source.start, source.end));
    if (parsed) {
      source.start += parsed.length;
      return source.hasUnread ? undefined : parsed.request;
    }
    if (await source.fill() === 0) return undefined;
  }
}

async function refuse(stream: Conn, answer: number): Promise<void> {
  await writeAll(stream, Uint8Array.of(answer));
  closeQuietly(stream);
}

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

interface PumpOptions {
  /** Called with the size of each write and its direction: `in` is towards the workload, `out` towards the client. */
  onBytes: (bytes: number, direction: "in" | "out") => void;
  /** Called when one connection has failed; must close both. */
  onFailure: () => void;
}

/** Forwards the bytes of all relayed TCP connections of a worker. */
class Pump {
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
