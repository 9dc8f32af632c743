import { reasonOf } from "../../../runtime/lib/errors.ts";
import { writeAll } from "../../../runtime/lib/streams.ts";
import { isPrivateAddress, SNAT_ADDRESS } from "../../../runtime/access/private_address.ts";
import type { WorkerContext } from "../context.ts";
import { isPeerFailure } from "../io/accepting.ts";
import type { BufferPool } from "../io/buffers.ts";
import { closeQuietly, type Conn } from "../io/conn.ts";
import { isWithin } from "../io/deadlines.ts";
import { type Balancer, type Load, readmit } from "../routing/balancer.ts";
import { FairPool, type Occupant, type PoolUser } from "../io/fair_pool.ts";
import { type Attempt, dialWorkload, type LocalWorkload } from "../sleep/local_workloads.ts";
import type { RelayedPort, RelayTable, RelayTarget } from "../types.ts";
import { type Datagrams, exchangeDatagrams, WorkloadDatagrams } from "./datagrams.ts";
import { proxyHeader } from "./proxy_protocol.ts";

export interface RelaysOptions {
  context: Pick<
    WorkerContext,
    "buffers" | "closer" | "counters" | "deadlines" | "workloads" | "limits" | "notices" | "now" | "total"
  >;
  /** Chooses the replicas of services. */
  balancer: Balancer;
}

/** Destination of relayed connections. */
export type Destination = Pick<RelayedPort, "port" | "targets" | "hasProxyProtocol" | "awaited">;

/** Delay between attempts to connect to a temporarily unavailable service, in milliseconds. */
const RETRY_MS = 100;

/** The source and the destination of a relayed connection. */
export interface Ends {
  /** IP address of the client. */
  address: string;
  /** Returns the workloads to which the connection can currently be relayed. */
  find: () => Destination;
}

/** The relayed TCP connections and UDP clients of one worker. */
export class Relays {
  readonly #open = new Set<Relay>();
  /** Addresses of this node's workloads by id. */
  #addresses: ReadonlyMap<string, string> = new Map();
  /**
   * Resolves the next time that {@linkcode Relays.apply} changes the table of workloads and published ports.
   */
  #changed = Promise.withResolvers<void>();
  #isStopped = false;
  readonly #pools: Record<Protocol, FairPool>;
  readonly #pump: Pump;

  constructor(private readonly options: RelaysOptions) {
    const { buffers, limits, total } = options.context;
    this.#pump = new Pump(buffers);
    this.#pools = {
      tcp: new FairPool(limits.maxRelays, total),
      udp: new FairPool(limits.maxDatagramClients, total),
    };
  }

  /**
   * Replaces the addresses of this node's workloads. Resets the connections to workloads that were removed or
   * have a new address. A UDP client whose workload is no longer a target is assigned a new target with the
   * next datagram.
   */
  apply({ workloads, published }: RelayTable): void {
    const targets = published.flatMap((one) => one.targets);
    this.options.balancer.retain(new Set(targets.map(({ id }) => id)));
    const addresses = new Set(targets.map(({ address }) => address));
    const before = this.#addresses;
    this.#addresses = new Map(workloads.map(({ id, address }) => [id, address]));
    for (const relay of this.#open) {
      if (relay.target === undefined) continue;
      const { id, address } = relay.target;
      const isGone = before.get(id) === address && this.#addresses.get(id) !== address;
      if (isGone || (relay.isIdle && !addresses.has(address))) relay.abort();
    }
    this.#changed.resolve();
    this.#changed = Promise.withResolvers();
  }

  /** Resets all relayed connections, so that the clients immediately reconnect through another node. */
  stop(): void {
    this.#isStopped = true;
    for (const relay of this.#open) relay.abort();
  }

  /**
   * Relays a client's connection to the first target of `find()` that accepts it. If no target does, the
   * workload may be moving or restarting. The client then waits up to `staleRouteWaitMs` for a new relay
   * table, or up to `switchWaitMs` if the service is known to be temporarily unavailable.
   */
  async serve(client: Deno.TcpConn, ends: Ends): Promise<void> {
    const isAdmitted = await this.#run(
      client,
      { protocol: "tcp", poolUser: poolUserOf(ends) },
      async (relay) => {
        // Read once whether the port uses the PROXY protocol, so that the choice of the source address and
        // the sending of the PROXY header cannot disagree. Servers accept that header only from source
        // addresses that they trust.
        const { hasProxyProtocol } = ends.find();
        const source = hasProxyProtocol ? undefined : sourceFor(ends.address);
        const workload = await this.#connectSoon(
          relay,
          ends.find,
          (target, port, attempt) => this.#dial(target, port, { ...attempt, source }),
        );
        if (!workload) return;
        if (hasProxyProtocol) await writeAll(workload, proxyHeader(client));
        await this.#pump.run(client, workload, { onBytes: this.#count, onFailure: () => relay.abort() });
      },
    );
    if (!isAdmitted) closeQuietly(client);
  }

  /**
   * Relays a client's UDP datagrams to the first target that can be reached. {@linkcode Relays.serve} does
   * the same for TCP.
   */
  async serveDatagrams(client: Datagrams, ends: Ends): Promise<void> {
    const isAdmitted = await this.#run(
      client,
      { protocol: "udp", poolUser: poolUserOf(ends) },
      async (relay) => {
        const workload = await this.#connectSoon(relay, ends.find, (...to) => this.#dialDatagrams(...to));
        if (workload) await this.#exchange(client, workload);
      },
    );
    if (!isAdmitted) client.close();
  }

  /**
   * Runs `work` with a new relay for a client, then closes the relay. Returns false without running `work` if
   * the relay cannot get a pool slot, or if the proxy is shutting down.
   */
  async #run(
    client: Closable,
    { protocol, poolUser }: { protocol: Protocol; poolUser: PoolUser },
    work: (relay: Relay) => Promise<void>,
  ): Promise<boolean> {
    const { counters, notices } = this.options.context;
    const relay = new Relay(client, { address: poolUser.client, protocol }, this.options.context);
    using slot = this.#isStopped ? undefined : this.#pools[protocol].take(poolUser, relay);
    if (slot === undefined) {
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

  #isLocal({ id, address }: RelayTarget): boolean {
    return this.#addresses.get(id) === address;
  }

  async #dial(target: RelayTarget, port: number, attempt: Attempt): Promise<Conn> {
    const hostname = target.address;
    const conn = this.#isLocal(target)
      ? await this.options.context.workloads.connect({ kind: "tcp", hostname, port }, attempt)
      : await dialWorkload({ ...attempt, hostname, port });
    conn.setNoDelay(true);
    conn.setKeepAlive(true);
    return conn;
  }

  async #dialDatagrams(target: RelayTarget, port: number, attempt: Attempt): Promise<Datagrams> {
    const { workloads } = this.options.context;
    const hostname = this.#isLocal(target) ? await workloads.awake(target.address, attempt) : target.address;
    return new WorkloadDatagrams({ hostname, port }, sourceFor(attempt.client));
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
    const beganMs = now();
    for (;;) {
      const changed = this.#changed.promise;
      const { targets, port } = find();
      for (const { target, load } of this.#attempts(targets)) {
        const workload = await this.#connect(relay, { target, port }, connect);
        if (workload && load) relay.occupy(load);
        if (workload || relay.isClosed) return workload;
        if (load) this.options.balancer.failed(load);
      }
      const waitedMs = now() - beganMs;
      if (waitedMs < limits.switchWaitMs && isExpected(find(), relay)) await isWithin(changed, RETRY_MS);
      else if (!await isWithin(changed, limits.staleRouteWaitMs - waitedMs)) return undefined;
      if (relay.isClosed) return undefined;
    }
  }

  /**
   * Yields the targets of a relayed connection in the order in which to try them. `load`, the load balancer's
   * counters for the target, is set only if there are several replicas.
   */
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
    const { counters, notices, limits, workloads } = this.options.context;
    const { id, address, canSleep } = relay.target = target;
    relay.use(this.#isLocal(target) ? workloads.of(address) : undefined);
    const attempt = relay.connecting = new AbortController();
    const timer = setTimeout(
      () => attempt.abort(new Deno.errors.TimedOut("no response in time")),
      canSleep ? limits.wakeTimeoutMs : limits.connectTimeoutMs,
    );
    try {
      return relay.connected(await connect(target, port, { signal: attempt.signal, client: relay.address }));
    } catch (error) {
      if (relay.isClosed) return undefined;
      counters.relaysFailed++;
      const fields = { workload: id, address, port, reason: reasonOf(error) };
      notices.warn(`relay ${id} ${port}`, "cannot connect to a workload", fields);
      return undefined;
    } finally {
      clearTimeout(timer);
    }
  }
}

type Protocol = RelayedPort["protocol"];
type Closable = { close(): void };
type Connect<T> = (target: RelayTarget, port: number, attempt: Attempt) => Promise<T>;

/**
 * Returns the source address from which to connect to a workload for a relayed client. A public client gets a
 * fixed public address, so that the workload does not mistake it for a private one. For a private client,
 * returns undefined, which selects the gateway's private address.
 */
function sourceFor(client: string): string | undefined {
  return isPrivateAddress(client.split("%")[0]) ? undefined : SNAT_ADDRESS;
}

/**
 * Reports whether a relay that failed to connect should keep trying, because the target is starting, is being
 * replaced, or may be on a dead node.
 */
function isExpected({ targets, awaited }: Destination, relay: Relay): boolean {
  // Do not retry if the service had no target workload when the connection arrived. The kernel has then
  // already held the connection back to wait for the service, before the proxy accepted it.
  if (awaited === undefined || relay.target === undefined) return false;
  const hasTimedOut = relay.connecting?.signal.aborted === true;
  return targets.length === 0 || hasTimedOut || Date.now() < awaited.startsUntilMs;
}

/**
 * Returns the client and the workload whose share of the proxy's connection pool a new relayed connection
 * counts against. All replicas of a service count as one workload, under the id of the first replica.
 */
function poolUserOf({ address, find }: Ends): PoolUser {
  return { client: address, workload: find().targets[0]?.id ?? "" };
}

/** A relayed connection. */
class Relay implements Occupant {
  /** IP address of the client. */
  readonly address: string;
  /**
   * Whether the relay can be evicted harmlessly. True for a UDP client, whose next datagram opens a new
   * relay.
   */
  readonly isIdle: boolean;
  /** The destination to which this relay last tried to connect. */
  target?: RelayTarget;
  isClosed = false;
  /**
   * The load balancer's counters for the replica to which this connection is relayed; absent if there is only
   * one replica.
   */
  #load?: Load;
  /**
   * Cancels the pending connection attempt when the relay closes. Absent once connected, to save memory with thousands of relays.
   */
  connecting?: AbortController;
  #workload?: Closable;

  /**
   * Usage counters of the workload to which this connection is relayed. Absent if the workload runs on
   * another node.
   */
  #used?: LocalWorkload;

  constructor(
    private readonly client: Closable,
    { address, protocol }: { address: string; protocol: Protocol },
    private readonly context: Pick<WorkerContext, "closer" | "counters" | "workloads">,
  ) {
    this.address = address;
    this.isIdle = protocol === "udp";
  }

  /**
   * Counts this relayed connection as a use of `workload`, and no longer of the previous workload. `workload`
   * is undefined if the connection now goes to another node.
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

  /** Counts this connection toward the load of the replica that has accepted it, for load balancing. */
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

  /** Closes both connections of the relay with a TCP reset. */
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
    close(this.client);
    if (this.#workload) close(this.#workload);
  }
}

/**
 * Size of the read buffer of an idle relayed connection, bytes. A larger buffer is used only while data flows, because most
 * connections, such as those of a database pool, are idle most of the time.
 */
const WAITING_BYTES = 512;
/**
 * Maximum number of large buffers per worker that relays keep between reads. Above the limit, a relay returns
 * the large buffer to the pool after each read. The relay then reads the next data into the small buffer
 * first, which costs an additional read and write.
 */
const MAX_LARGE_WAITING = 64;

interface PumpOptions {
  /** Called with the size of each write and its direction: `in` is towards the workload, `out` towards the client. */
  onBytes: (bytes: number, direction: "in" | "out") => void;
  /**
   * Called when the relay's connection to the client or to the workload has failed. Must close both
   * connections.
   */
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
          return; // A write from the buffer may be pending, so leave the buffer to the garbage collector instead of returning it to the pool.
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
