import { AliveCache } from "../codec/alive_cache.ts";
import * as codec from "../codec/serf_messages.ts";
import { encodeTags, type Tags } from "../codec/tags.ts";
import { concatBytes } from "../../runtime/lib/streams.ts";
import type { Alive } from "../codec/types.ts";
import { Endpoint } from "../endpoint.ts";
import type { MemberlistConfig } from "../memberlist/config.ts";
import type { PickOptions } from "../memberlist/broadcast_queue.ts";
import type { Delegate } from "../memberlist/context.ts";
import { Memberlist } from "../memberlist/memberlist.ts";
import type { Node } from "../memberlist/node.ts";
import type { WrapOptions } from "../codec/packet.ts";
import { asUser, Broadcasts } from "./broadcasts.ts";
import { type EventCache, UserEvents } from "./user_events.ts";
import { type SerfConfig, USER_EVENT_CEILING_BYTES } from "./config.ts";
import { newSerfCounters, type SerfCounters } from "./counters.ts";
import { CoordinateClient } from "./coordinates.ts";
import type { SerfEvent } from "./events.ts";
import { Inbox } from "./inbox.ts";
import { KeyManager } from "./key_queries.ts";
import { Leaver } from "./leaver.ts";
import { Member, type MemberInfo, MemberStatus } from "./member.ts";
import { Members } from "./members.ts";
import { Queries, type QueryHandler, type QueryOptions, SerfError } from "./queries.ts";
import { Reconnector } from "./reconnector.ts";
import type { Address } from "./rejoin.ts";
import { SeenMessages } from "./seen.ts";
import { PushPullState } from "./push_pull_state.ts";

export interface SerfCoreOptions extends WrapOptions {
  serf: SerfConfig;
  memberlist: MemberlistConfig;
  advertise: Endpoint;
  tags?: Tags;
  /**
   * If set, queries that would change the key ring are rejected with this error text; see
   * `SerfOptions.keyChangeRefusal`.
   */
  keyChangeRefusal?: string;
  events?: EventCache;
}

/** Called at the end of a join, with an error message if it failed. */
export type JoinDone = (error: string | undefined) => void;

/**
 * Serf on top of memberlist, as a state machine without I/O: commands and packets are inputs, effects and
 * events are outputs.
 */
export class SerfCore {
  readonly memberlist: Memberlist;
  readonly members: Members;
  readonly queries: Queries;
  readonly keys: KeyManager;
  readonly coordinates: CoordinateClient;
  readonly #config: SerfConfig;
  readonly #options: SerfCoreOptions;
  readonly #userEvents: UserEvents;
  readonly #inbox: Inbox;
  readonly #sync: PushPullState;
  readonly #reconnector: Reconnector;
  readonly #broadcasts: Broadcasts;
  readonly #leaver: Leaver;
  #events: SerfEvent[] = [];
  #state: "alive" | "leaving" | "left" = "alive";

  constructor(options: SerfCoreOptions) {
    const { random, aliveCache = new AliveCache() } = options;
    this.#options = options;
    this.#config = options.serf;
    const emit = (event: SerfEvent) => this.#emit(event);
    this.coordinates = new CoordinateClient(random);
    this.#userEvents = new UserEvents(this.#config.eventBuffer, {
      common: options.events,
      transient: this.#config.transientEvents,
    });
    const { name } = options.memberlist;
    const keys = this.keys = new KeyManager({
      keyring: options.keyring,
      changeRefusal: options.keyChangeRefusal,
      changed: (keys) => emit({ kind: "keyring", keys }),
    });
    this.members = new Members({
      selfName: name,
      table: () => this.memberlist.table,
      emit,
      contradict: () => this.#announce(),
      later: (run) => {
        const delayMs = this.#config.broadcastTimeoutMs + this.#config.leavePropagateDelayMs;
        this.memberlist.timers.set(this.memberlist.nowMs + delayMs, run);
      },
    });
    const meta = options.tags ? encodeTags(options.tags) : options.memberlist.meta;
    this.memberlist = new Memberlist({
      config: { ...options.memberlist, meta },
      advertise: options.advertise,
      delegate: this.#delegate(),
      random,
      keyring: options.keyring,
      label: options.label,
      compression: options.compression,
      aliveCache,
    });
    this.#reconnector = new Reconnector({
      remembered: this.#config.rememberedPeers,
      members: this.members,
      random,
      later: (delayMs, run) => this.memberlist.timers.set(this.memberlist.nowMs + delayMs, run),
      contact: (to, options, done) => this.#contact(to, options, done),
    });
    const { config, memberlist, members, counters } = this;
    this.#broadcasts = new Broadcasts({ config, memberlist, members, random });
    this.#leaver = new Leaver({ config, memberlist, members, broadcasts: this.#broadcasts });
    const seen = new SeenMessages();
    this.queries = new Queries({
      config,
      memberlist,
      members,
      random,
      keys,
      emit,
      seen,
      counters,
      broadcast: (message, origin) => this.#broadcasts.query(message, origin),
    });
    this.#inbox = this.#createInbox(seen, aliveCache);
    this.#sync = this.#createSync(aliveCache);
  }

  #createInbox(seen: SeenMessages, { strings }: AliveCache): Inbox {
    return new Inbox({
      members: this.members,
      queries: this.queries,
      userEvents: this.#userEvents,
      broadcasts: this.#broadcasts,
      seen,
      counters: this.counters,
      events: this.#options.events,
      strings,
      nowMs: () => this.memberlist.nowMs,
      emit: (event) => this.#emit(event),
    });
  }

  #createSync({ strings }: AliveCache): PushPullState {
    const { events, memberlist } = this.#options;
    return new PushPullState({
      members: this.members,
      userEvents: this.#userEvents,
      queryLog: this.queries.log,
      selfName: memberlist.name,
      strings,
      takeUserEvent: (event) => this.#inbox.takeUserEvent({ message: events?.shared(event) ?? event }),
    });
  }

  readonly counters: SerfCounters = newSerfCounters();
  /** Whether to emit an event for each probe. */
  reportProbes = false;

  get config(): Readonly<SerfConfig> {
    return this.#config;
  }

  /** Maximum size of a Serf message that fits into a packet, in bytes. */
  get packetMessageBytes(): number {
    return this.#broadcasts.packetMessageBytes;
  }

  get state(): "alive" | "leaving" | "left" {
    return this.#state;
  }

  /**
   * The next value of each of the three Lamport clocks: for join and leave messages, for user events, and for
   * queries.
   */
  get clocks(): { member: number; event: number; query: number } {
    return {
      member: this.members.clock.time,
      event: this.#userEvents.clock.time,
      query: this.queries.log.clock.time,
    };
  }

  /** Number of Lamport times rejected as implausible. */
  get timesRefused(): number {
    return this.members.clock.refused + this.#userEvents.clock.refused + this.queries.log.clock.refused;
  }

  /** The current number of entries in each of Serf's size-limited tables and queues. */
  get sizes() {
    return {
      ...this.memberlist.sizes,
      members: this.members.size,
      intents: this.members.intents,
      failed: this.members.failed.size,
      left: this.members.left.size,
      ...this.#broadcasts.sizes,
      openQueries: this.queries.open,
      unansweredQueries: this.queries.unanswered,
      coordinates: this.coordinates.size,
      rememberedPeers: this.#reconnector.remembered,
    };
  }

  /** Returns and clears the pending events. */
  takeEvents(): SerfEvent[] {
    const events = this.#events;
    if (events.length > 0) this.#events = [];
    return events;
  }

  /**
   * Restores the Lamport clocks from a snapshot, so that old events are not delivered again. Must be called before
   * {@linkcode start}.
   */
  resume(clocks: { member: number; event: number; query: number }): void {
    this.members.clock.adopt(clocks.member);
    if (this.#userEvents.clock.adopt(clocks.event)) this.#userEvents.minTime = clocks.event + 1;
    if (this.queries.log.clock.adopt(clocks.query)) this.queries.log.minTime = clocks.query + 1;
  }

  #emit(event: SerfEvent): void {
    this.#events.push(event);
  }

  /** Starts memberlist and the periodic tasks. */
  start(nowMs: number): void {
    this.memberlist.start(nowMs);
    this.#repeat(this.#config.reapIntervalMs, () => this.#reap());
    this.#repeat(this.#config.reconnectIntervalMs, () => this.#reconnector.tryOne());
    this.#repeat(this.#config.queueCheckIntervalMs, () => this.#broadcasts.prune());
  }

  /** Runs `task` about every `intervalMs`, with jitter so that nodes do not synchronize. */
  #repeat(intervalMs: number, task: () => void): void {
    const { timers } = this.memberlist;
    const jittered = intervalMs * (0.9 + 0.2 * this.#options.random.float());
    timers.set(this.memberlist.nowMs + jittered, () => {
      if (this.#state === "left") return;
      task();
      this.#repeat(intervalMs, task);
    });
  }

  /**
   * Joins the cluster through the node at an address, and stores the address for reconnects. With `ignoreOld`, user events from
   * before the join are not delivered.
   */
  join(nowMs: number, to: Endpoint, options: { ignoreOld: boolean }, done: JoinDone): void {
    this.memberlist.tick(nowMs);
    this.#reconnector.addSeed(to);
    if (options.ignoreOld) this.#sync.ignoreOld();
    this.memberlist.pushPull(to, { join: true }, (error) => {
      if (options.ignoreOld) this.#sync.deliverOld();
      if (error === undefined) this.#announce();
      if (error === undefined) this.queries.announceClock();
      done(error);
    });
  }

  /** Rejoins the cluster after a restart: contacts the members of a snapshot until one responds. */
  rejoin(nowMs: number, former: readonly Address[], others: readonly Address[] = []): void {
    this.memberlist.tick(nowMs);
    this.#reconnector.rejoin(former, others);
  }

  /** Announces a new address of this node, by gossip and directly to a few members. */
  moveTo(nowMs: number, endpoint: Endpoint): void {
    if (this.#state !== "alive") return;
    this.reconnect(nowMs);
    this.memberlist.moveTo(endpoint);
  }

  /**
   * Contacts other members a few times in the next seconds, without waiting for the next periodic attempt to
   * reconnect; see {@linkcode Reconnector.hurry}.
   */
  reconnect(nowMs: number): void {
    this.memberlist.tick(nowMs);
    this.#reconnector.hurry(() => this.memberlist.pick(1)[0]?.endpoint);
  }

  /** Replaces this node's tags. Throws RangeError if they are too large. */
  setTags(nowMs: number, tags: Tags): void {
    this.memberlist.tick(nowMs);
    this.memberlist.updateMeta(encodeTags(tags));
  }

  /** Sends a user event to all members, this one included. Throws {@linkcode SerfError} if it is too long. */
  userEvent(nowMs: number, name: string, payload: Uint8Array, options: { coalesce: boolean }): void {
    this.memberlist.tick(nowMs);
    const limit = Math.min(this.#config.userEventSizeLimit, USER_EVENT_CEILING_BYTES);
    const refuse = (bytes: number) =>
      new SerfError(`Cannot send event "${name}": ${bytes} bytes exceed the limit of ${limit}`);
    if (name.length + payload.length > limit) throw refuse(name.length + payload.length);
    const message: codec.UserEventMessage = {
      ltime: this.#userEvents.clock.time,
      name,
      payload: payload.length === 0 ? undefined : payload,
      coalesce: options.coalesce,
    };
    const encoded = codec.encodeUserEvent(message);
    if (encoded.length > limit) throw refuse(encoded.length);
    this.#userEvents.clock.tick();
    this.#inbox.takeUserEvent({ message, queued: asUser(encoded) }, { isOwn: true });
  }

  /**
   * Sends a payload to each of the named members in one packet, which may be lost or duplicated. Skips
   * unknown names. Throws {@linkcode SerfError} if the payload does not fit into one packet.
   */
  sendDirect(names: readonly string[], payload: Uint8Array): void {
    const limit = this.packetMessageBytes - 1;
    if (payload.length > limit) {
      throw new SerfError(
        `Cannot send a direct message: ${payload.length} bytes exceed the limit of ${limit}`,
      );
    }
    const message = concatBytes([Uint8Array.of(codec.SerfType.direct), payload]);
    this.memberlist.sendUserToEach(names.flatMap((name) => this.members.get(name)?.endpoint ?? []), message);
  }

  /** Queries all members, or those that match the filters. See {@linkcode Queries.ask}. */
  query(
    nowMs: number,
    name: string,
    payload: Uint8Array,
    options: QueryOptions & { handler: QueryHandler },
  ): number {
    this.memberlist.tick(nowMs);
    return this.queries.ask(name, payload, options);
  }

  /** Responds to a query that was delivered as an event. */
  respond(nowMs: number, query: { ltime: number; id: number }, payload: Uint8Array): void {
    this.memberlist.tick(nowMs);
    this.queries.respond(query, payload);
  }

  /**
   * Marks a failed member as left. With `prune`, also removes it from the member list. Calls `done` once the
   * message that announces this has been gossiped, or after a timeout.
   */
  forceLeave(nowMs: number, node: string, options: { prune: boolean }, done: () => void): void {
    this.memberlist.tick(nowMs);
    this.#leaver.force({ node, prune: options.prune }, done);
  }

  /** Leaves the cluster (see {@linkcode Leaver.leave}), then calls `done`. */
  leave(nowMs: number, done: () => void): void {
    this.memberlist.tick(nowMs);
    if (this.#state !== "alive") return done();
    this.#state = "leaving";
    this.members.leaving = true;
    this.#leaver.leave(() => {
      this.#state = "left";
      done();
    });
  }

  /** Returns the estimated round-trip time to a member in milliseconds; undefined if unknown. */
  rttMs(name: string): number | undefined {
    return this.coordinates.rttMs(name);
  }

  /** Returns copies of all members. */
  listMembers(): MemberInfo[] {
    return Array.from(this.members.values(), (member) => member.snapshot());
  }

  /**
   * Broadcasts Serf's announcement that this node has joined (a join intent). Its Lamport time is higher than
   * that of any known announcement that this node is leaving.
   */
  #announce(): void {
    if (this.#state !== "alive") return;
    const intent = { ltime: this.members.clock.time, node: this.memberlist.self.name };
    this.members.announced(intent.ltime);
    this.#broadcasts.intent(asUser(codec.encodeJoin(intent)));
  }

  #reap(): void {
    this.members.reap(this.memberlist.nowMs, {
      reconnectTimeoutMs: this.#config.reconnectTimeoutMs,
      tombstoneTimeoutMs: this.#config.tombstoneTimeoutMs,
      intentTimeoutMs: this.#config.recentIntentTimeoutMs,
      forgotten: (member) => this.#reconnector.remember(member),
    });
  }

  #contact(to: Endpoint, options: { announce: boolean }, done: JoinDone): void {
    if (this.#state !== "alive") return;
    this.memberlist.pushPull(to, { join: true }, (error) => {
      if (error === undefined && options.announce) this.#announce();
      if (error === undefined) this.queries.announceClock();
      done(error);
    });
  }

  #delegate(): Delegate {
    return {
      createNode: (aliveRecord, nowMs) => new Member(aliveRecord, nowMs),
      wantsNode: (node) => (node as Member).status !== MemberStatus.none,
      isLeaving: (node) => (node as Member).status === MemberStatus.leaving,
      nodeJoined: (node) => this.members.nodeJoined(node),
      nodeLeft: (node) => {
        this.members.nodeLeft(node, this.memberlist.nowMs);
        this.coordinates.forget(node.name);
      },
      nodeUpdated: (node) => this.members.nodeUpdated(node),
      nameConflict: (node, other) => this.#nameConflict(node, other),
      userMessage: (bytes, start, end) => this.#inbox.receive(bytes, start, end),
      localState: () => this.#sync.local(),
      mergeRemoteState: (state, merging) =>
        this.#sync.merge(state, { ...merging, nowMs: this.memberlist.nowMs }),
      broadcasts: (options: PickOptions, into: Uint8Array[]) => this.#broadcasts.pick(options, into),
      queued: () => this.#broadcasts.queued(),
      ackPayload: () => this.#config.coordinates ? this.coordinates.payload() : undefined,
      pingCompleted: (node, rttMs, payload) => {
        if (this.#config.coordinates && payload?.length) this.coordinates.learn(node.name, rttMs, payload);
      },
      probed: (node, via, rttMs) => {
        if (this.reportProbes) this.#events.push({ kind: "probe", node: node.name, via, rttMs });
      },
    };
  }

  #nameConflict(node: Node, other: Alive): void {
    this.#emit({
      kind: "name-conflict",
      name: node.name,
      other: new Endpoint(other.addr, other.port).toString(),
    });
    if (node === this.memberlist.self && this.#config.nameConflictResolution) this.queries.voteOnName();
  }
}
