import { untilAborted } from "../runtime/lib/async.ts";
import { reasonOf } from "../runtime/lib/errors.ts";
import { type Log, silentLog } from "../runtime/lib/log.ts";
import type { Keyring } from "./codec/keyring.ts";
import { NO_BYTES, utf8 } from "./codec/text.ts";
import { Endpoint } from "./endpoint.ts";
import { type AskForKeys, askForKeys, type KeyResult } from "./keys.ts";
import { type MetricsRegistry, registerMetrics } from "./metrics.ts";
import { Driver } from "./net/driver.ts";
import { Joiner, type JoinOptions, type RetryOptions } from "./net/joiner.ts";
import { type Resolver, systemResolver } from "./net/resolve.ts";
import type { SnapshotFile } from "./net/snapshot_file.ts";
import type { Clock, Transport } from "./net/transport.ts";
import { type Random, systemRandom } from "./random.ts";
import type { ProbeOutcome, QueryEvent, SerfEvent } from "./serf/events.ts";
import type { KeyOperation } from "./serf/key_queries.ts";
import { type MemberInfo, MemberStatus } from "./serf/member.ts";
import { type QueryOptions, SerfError } from "./serf/queries.ts";
import type { Address } from "./serf/rejoin.ts";
import type { SerfCore } from "./serf/serf_core.ts";

/** Query from a member, to be answered with {@linkcode Serf.respond}. */
export type Query = QueryEvent;

/** Listener for the outcome of each probe. */
export type ProbeListener = (outcome: ProbeOutcome) => void;

/** Default timeout of {@linkcode Serf.leave}, and timeout of {@linkcode Serf.forceLeave}. */
const LEAVE_TIMEOUT_MS = 15_000;

/** Listener for all events that a {@linkcode Serf} emits, except the outcomes of probes. */
export type SerfListener = (event: Exclude<SerfEvent, ProbeOutcome>) => void;

/** Result of checking which gossip members respond to this node. */
export interface Reachability {
  /** Number of alive members when the check started, this one included. */
  members: number;
  /** Names of the members that responded. */
  acks: string[];
  /** Names of the alive members that did not respond. */
  missing: string[];
}

/** Number of queued messages by kind. */
export interface QueueDepth {
  /** Number of queued membership messages (alive, suspect and dead). */
  membership: number;
  /** Serf's announcements that a member is joining or leaving ("intents"). */
  intents: number;
  queries: number;
  events: number;
  total: number;
}

/** Dependencies of {@linkcode Serf}, assembled by `createSerf`. */
export interface SerfComponents {
  core: SerfCore;
  transport: Transport;
  clock: Clock;
  random?: Random;
  resolver?: Resolver;
  log?: Log;
  metrics?: MetricsRegistry;
  /** Key ring for gossip encryption; absent if gossip is not encrypted. */
  keyring?: Keyring;
  /** Snapshot file that persists the members and Lamport clocks across restarts. */
  snapshot?: SnapshotFile;
  /** Called after each change of the key ring, to persist it. */
  saveKeys?: () => void;
}

/** A running member of a cluster. */
export class Serf implements AsyncDisposable {
  readonly #core: SerfCore;
  readonly #driver: Driver;
  readonly #joiner: Joiner;
  readonly #clock: Clock;
  readonly #keyring: Keyring | undefined;
  readonly #transport: Transport;
  readonly #snapshot: SnapshotFile | undefined;
  readonly #log: Log;
  readonly #listeners = new Set<SerfListener>();
  readonly #probeListeners = new Set<ProbeListener>();
  readonly #saveKeys: (() => void) | undefined;
  readonly #stop = new AbortController();
  /** Number of other members in the snapshot file when this node started. */
  formerMembers = 0;
  #leaving: Promise<void> | undefined;

  constructor(components: SerfComponents) {
    this.#core = components.core;
    this.#transport = components.transport;
    this.#snapshot = components.snapshot;
    this.#log = components.log ?? silentLog;
    this.#saveKeys = components.saveKeys;
    this.#driver = new Driver({
      core: components.core,
      transport: components.transport,
      clock: components.clock,
      log: this.#log,
      onEvent: (event) => this.#onEvent(event),
    });
    this.#clock = components.clock;
    this.#keyring = components.keyring;
    const { self } = components.core.memberlist;
    this.#joiner = new Joiner({
      clock: components.clock,
      log: this.#log,
      random: components.random ?? systemRandom(),
      resolver: components.resolver ?? systemResolver(),
      defaultPort: () => self.endpoint.port,
      isSelf: (endpoint) => endpoint.toString() === self.endpoint.toString(),
      isAlone: () => components.core.members.aliveCount <= 1,
      contact: (endpoint, options) => this.#contact(endpoint, options),
    });
    if (components.metrics) registerMetrics(components.metrics, this.#core, components.transport);
  }

  /** Starts listening for gossip, and probing the other members. */
  start(): void {
    this.#driver.start();
  }

  get name(): string {
    return this.#core.memberlist.self.name;
  }

  /** The bound address. */
  get local(): { host: string; port: number } {
    return this.#transport.local;
  }

  /** The state machine of the Serf protocol. Use it only to read sizes, counters and network coordinates. */
  get core(): SerfCore {
    return this.#core;
  }

  /** Returns all members, including those that failed or left recently. */
  members(): MemberInfo[] {
    return this.#core.listMembers();
  }

  /** Returns the member with this name; undefined if there is none. */
  member(name: string): MemberInfo | undefined {
    return this.#core.members.get(name)?.snapshot();
  }

  /** Reports whether a member is alive and not leaving, without copying its record. */
  isAlive(name: string): boolean {
    return this.#core.members.get(name)?.status === MemberStatus.alive;
  }

  /** Number of alive members, this one included. */
  get aliveCount(): number {
    return this.#core.members.aliveCount;
  }

  /** Number of queued messages. */
  get queueDepth(): QueueDepth {
    const { broadcasts: membership, intentQueue: intents, queryQueue: queries, eventQueue: events } =
      this.#core.sizes;
    return { membership, intents, queries, events, total: membership + intents + queries + events };
  }

  /** Number of messages that were dropped because one of the queues of {@linkcode queueDepth} was full. */
  get droppedBroadcasts(): number {
    return this.#core.sizes.dropped + this.#core.memberlist.counters.broadcastsDropped;
  }

  /** Returns copies of the keys, the primary first. Undefined if gossip is not encrypted. */
  keys(): Uint8Array[] | undefined {
    return this.#keyring?.keys();
  }

  /** Calls `listener` with the outcome of every probe. Returns a function that removes the listener. */
  listenProbes(listener: ProbeListener): () => void {
    this.#probeListeners.add(listener);
    this.#core.reportProbes = true;
    return () => {
      this.#probeListeners.delete(listener);
      this.#core.reportProbes = this.#probeListeners.size > 0;
    };
  }

  /** Calls `listener` for every event except probes. Returns a function that removes the listener. */
  listen(listener: SerfListener): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  /**
   * Joins the cluster through the given addresses: `host`, `host:port`, `name/host:port`, or `_service._proto.name` (DNS SRV).
   * Returns the number of other members that responded. Throws {@linkcode SerfError} with all reasons if none did.
   */
  join(addresses: readonly string[], options: JoinOptions = {}): Promise<number> {
    return this.#joiner.join(addresses, { ...options, signal: this.#orStop(options.signal) });
  }

  /**
   * Joins the cluster through these addresses. Unlike {@linkcode join}, retries with jittered exponential
   * backoff until a member responds.
   */
  retryJoin(addresses: readonly string[], options: RetryOptions = {}): Promise<number> {
    return this.#joiner.retry(addresses, { ...options, signal: this.#orStop(options.signal) });
  }

  #orStop(signal: AbortSignal | undefined): AbortSignal {
    return signal ? AbortSignal.any([this.#stop.signal, signal]) : this.#stop.signal;
  }

  #contact(endpoint: Endpoint, options: JoinOptions): Promise<string | undefined> {
    const { promise, resolve } = Promise.withResolvers<string | undefined>();
    const ignoreOld = options.ignoreOld ?? true;
    this.#driver.run((nowMs) => this.#core.join(nowMs, endpoint, { ignoreOld }, resolve));
    return untilAborted(promise, options.signal);
  }

  /** Rejoins the cluster in the background after a restart; see {@linkcode SerfCore.rejoin}. */
  rejoin(former: readonly Address[], others: readonly Address[] = []): void {
    this.formerMembers = former.length;
    this.#driver.run((nowMs) => this.#core.rejoin(nowMs, former, others));
  }

  /**
   * Leaves the cluster gracefully, which usually takes one to three seconds. Resolves after `timeoutMs` at
   * the latest. Afterwards the node can only be disposed of.
   */
  leave(options: { timeoutMs?: number } = {}): Promise<void> {
    return this.#leaving ??= this.#leave(options.timeoutMs ?? LEAVE_TIMEOUT_MS);
  }

  async #leave(timeoutMs: number): Promise<void> {
    await this.#within(timeoutMs, (done) => this.#driver.run((nowMs) => this.#core.leave(nowMs, done)));
    await this.#snapshot?.leave();
  }

  /**
   * Marks a failed member as left, which ends the attempts to reconnect to it. With `prune`, also removes it from the member list
   * immediately. Resolves after the last transmission of the leave intent, or at a timeout.
   */
  forceLeave(node: string, options: { prune?: boolean } = {}): Promise<void> {
    const prune = options.prune ?? false;
    return this.#within(LEAVE_TIMEOUT_MS, (done) => {
      this.#driver.run((nowMs) => this.#core.forceLeave(nowMs, node, { prune }, done));
    });
  }

  /** Calls `begin`. Resolves when `begin` calls `done`, when the timeout expires, or when this node is disposed of. */
  #within(timeoutMs: number, begin: (done: () => void) => void): Promise<void> {
    const { promise, resolve } = Promise.withResolvers<void>();
    const { signal } = this.#stop;
    const cancel = this.#clock.after(timeoutMs, resolve);
    if (!signal.aborted) begin(resolve);
    return untilAborted(promise, signal).catch(() => {}).finally(cancel); // a stop of the node also ends the wait
  }

  /**
   * Announces a new IP address of this node, with the same port. The transport must already receive on the
   * new address, and the old address must no longer respond. Throws RangeError if `host` is not an IP
   * address.
   */
  moveTo(host: string): void {
    const endpoint = Endpoint.parse(host, this.#core.memberlist.self.endpoint.port);
    if (endpoint === undefined) throw new RangeError(`Cannot advertise "${host}": it is not an IP address`);
    this.#driver.run((nowMs) => this.#core.moveTo(nowMs, endpoint));
  }

  /**
   * Contacts members, including failed ones, a few times in the next seconds. Call this when this node's
   * network connectivity is back.
   */
  reconnect(): void {
    this.#driver.run((nowMs) => this.#core.reconnect(nowMs));
  }

  /** Replaces this node's tags. Throws RangeError if the encoded tags exceed 512 bytes. */
  setTags(tags: Readonly<Record<string, string>>): void {
    this.#driver.run((nowMs) => this.#core.setTags(nowMs, new Map(Object.entries(tags))));
  }

  /** Sends a user event to all members. Throws {@linkcode SerfError} if it is too long. */
  userEvent(
    name: string,
    payload: Uint8Array | string = NO_BYTES,
    options: { coalesce?: boolean } = {},
  ): void {
    const coalesce = options.coalesce ?? true;
    this.#driver.run((nowMs) => this.#core.userEvent(nowMs, name, toBytes(payload), { coalesce }));
  }

  /**
   * Sends a payload to the named members only, without gossip. Each member receives the event `direct`,
   * unless the packet is lost. Stock Serf does not support this. Throws {@linkcode SerfError} if the payload
   * does not fit into one packet.
   */
  sendDirect(names: readonly string[], payload: Uint8Array): void {
    this.#driver.run(() => this.#core.sendDirect(names, payload));
  }

  /**
   * Sends a query, and collects responses until the timeout expires or the signal aborts. Throws {@linkcode SerfError}
   * if the query is invalid or too many queries are open.
   */
  query(name: string, options: AskOptions = {}): Promise<QueryResult> {
    const { promise, resolve } = Promise.withResolvers<QueryResult>();
    const result: QueryResult = { acks: [], responses: [] };
    const handler = {
      onAck(from: string) {
        result.acks.push(from);
        options.onAck?.(from);
      },
      onResponse(from: string, payload: Uint8Array) {
        result.responses.push({ from, payload });
        options.onResponse?.(from, payload);
      },
      onDone: () => resolve(result),
    };
    const { filters, isDirect, requestAck, relayFactor, timeoutMs, signal } = options;
    const ltime = this.#driver.run((nowMs) =>
      this.#core.query(nowMs, name, toBytes(options.payload ?? NO_BYTES), {
        filters,
        isDirect,
        requestAck,
        relayFactor,
        timeoutMs,
        handler,
      })
    );
    if (signal === undefined) return promise;
    const close = () => this.#driver.run(() => this.#core.queries.close(ltime));
    if (signal.aborted) close();
    else signal.addEventListener("abort", close, { once: true });
    return promise.finally(() => signal.removeEventListener("abort", close));
  }

  /**
   * Responds to a query. Throws {@linkcode SerfError} if the query was answered already or has expired, or the payload is too long.
   */
  respond(query: Query, payload: Uint8Array | string): void {
    this.#driver.run((nowMs) => this.#core.respond(nowMs, query, toBytes(payload)));
  }

  /** Returns the estimated round-trip time to a member in milliseconds; undefined if unknown. */
  rttMs(name: string): number | undefined {
    return this.#core.rttMs(name);
  }

  /**
   * Returns an encoded ping packet that the named member acks. Used to test the member's UDP port from
   * another socket.
   */
  pingPacket(name: string): Uint8Array<ArrayBuffer> {
    return this.#core.memberlist.pingPacket(name);
  }

  /** Checks which members are reachable, like `serf reachability`. Resolves when all have responded, or at the timeout. */
  async reachability(options: { timeoutMs?: number; signal?: AbortSignal } = {}): Promise<Reachability> {
    const living = this.#living();
    const missing = new Set(living);
    const complete = new AbortController();
    const { acks } = await this.query("_serf_ping", {
      requestAck: true,
      timeoutMs: options.timeoutMs,
      signal: options.signal ? AbortSignal.any([complete.signal, options.signal]) : complete.signal,
      onAck: (from) => {
        missing.delete(from);
        if (missing.size === 0) queueMicrotask(() => complete.abort());
      },
    });
    return { members: living.length, acks, missing: [...missing] };
  }

  #living(): string[] {
    const members = [...this.#core.members.values()];
    return members.filter(({ status }) => status === MemberStatus.alive).map(({ name }) => name);
  }

  /**
   * Replaces the key ring of this node only, for applications that distribute keys themselves. Nodes that have only the previous
   * keys can no longer communicate with this node, and cannot rejoin without a new key.
   */
  replaceKeys(keys: readonly Uint8Array[]): void {
    this.#driver.run(() => this.#core.keys.reset(keys));
  }

  /** Adds a key to every member's ring. */
  installKey(key: Uint8Array, options?: { timeoutMs?: number }): Promise<KeyResult> {
    return this.#keyQuery("install-key", key, options);
  }

  /**
   * Makes a gossip key that is already installed the primary key on every member. The primary key encrypts
   * outgoing messages.
   */
  useKey(key: Uint8Array, options?: { timeoutMs?: number }): Promise<KeyResult> {
    return this.#keyQuery("use-key", key, options);
  }

  /** Removes a key from every member's ring. */
  removeKey(key: Uint8Array, options?: { timeoutMs?: number }): Promise<KeyResult> {
    return this.#keyQuery("remove-key", key, options);
  }

  /** Lists the gossip encryption keys that the members have installed. */
  listKeys(options?: { timeoutMs?: number }): Promise<KeyResult> {
    return this.#keyQuery("list-keys", NO_BYTES, options);
  }

  /** Stops this node. Without a preceding {@linkcode leave}, the other members consider it failed. */
  async [Symbol.asyncDispose](): Promise<void> {
    this.#stop.abort(new SerfError("Cannot use gossip: this node is stopping"));
    await this.#driver[Symbol.asyncDispose]();
    await this.#snapshot?.[Symbol.asyncDispose]();
  }

  #keyQuery(
    operation: KeyOperation,
    key: Uint8Array,
    options: { timeoutMs?: number } = {},
  ): Promise<KeyResult> {
    const ask: AskForKeys = (name, question) => this.query(name, question);
    return askForKeys(ask, { ...options, living: this.#living(), operation, key });
  }

  #onEvent(event: SerfEvent): void {
    if (event.kind === "probe") return this.#emit(this.#probeListeners, event);
    this.#snapshot?.event(event);
    if (event.kind === "keyring") this.#saveKeys?.();

    this.#emit(this.#listeners, event);
  }

  #emit<E extends SerfEvent>(listeners: ReadonlySet<(event: E) => void>, event: E): void {
    for (const listener of listeners) {
      try {
        listener(event);
      } catch (error) {
        this.#log.error("gossip listener failed", {
          event: event.kind,
          reason: reasonOf(error),
        });
      }
    }
  }
}

function toBytes(payload: Uint8Array | string): Uint8Array {
  return typeof payload === "string" ? utf8(payload) : payload;
}

export interface AskOptions extends QueryOptions {
  payload?: Uint8Array | string;
  /** Aborting this signal ends the query early. The responses received so far are returned. */
  signal?: AbortSignal;
  onAck?(from: string): void;
  /** Called for each member's response to the query, as soon as it arrives. */
  onResponse?(from: string, payload: Uint8Array): void;
}

/** Result of a query. */
export interface QueryResult {
  acks: string[];
  responses: { from: string; payload: Uint8Array }[];
}
