import { DecodeError } from "../codec/error.ts";
import * as codec from "../codec/serf_messages.ts";
import {
  decodeFilter,
  encodeFilter,
  type QueryFilter,
  QueryFlag,
  type QueryResponseMessage,
} from "../codec/serf_messages.ts";
import { MsgpackReader } from "../codec/msgpack_reader.ts";
import {
  decodeConflictResponse,
  decodeRelayHeader,
  encodeConflictResponse,
  encodeRelay,
} from "../codec/serf_internal.ts";
import type { Tags } from "../codec/tags.ts";
import { fromUtf8, NO_BYTES, utf8 } from "../codec/text.ts";
import { Endpoint } from "../endpoint.ts";
import type { Memberlist } from "../memberlist/memberlist.ts";
import type { Random } from "../random.ts";
import { compileRegExp, RegExpError } from "../regexp.ts";
import type { Timer, TimerHeap } from "../timers.ts";
import { asUser, MIN_SENT_TO_ALL } from "./broadcasts.ts";
import type { SerfConfig } from "./config.ts";
import type { SerfCounters } from "./counters.ts";
import type { QueryEvent, SerfEvent } from "./events.ts";
import type { KeyManager, KeyOperation } from "./key_queries.ts";
import type { Member } from "./member.ts";
import type { Members } from "./members.ts";
import { QueryLog } from "./query_log.ts";
import type { SeenMessages } from "./seen.ts";

/** Maximum number of unanswered queries from other nodes. Further queries are not delivered. */
export const MAX_UNANSWERED = 4_096;
/**
 * Maximum number of nodes to which a query is sent directly if a filter lists its receivers by name. The other receivers get it by
 * gossip, which takes longer.
 */
const DIRECT_TARGETS = 16;
/**
 * A query is normally sent only to the nodes that it addresses. But one in this many queries, by Lamport
 * time, is broadcast to all members. That keeps the members' query clocks close together, which matters
 * because a member ignores queries that are far behind its own clock.
 */
export const CLOCK_SYNC_INTERVAL = 64;
/** Name prefix of Serf's internal queries, which are not delivered to applications. */
const INTERNAL_PREFIX = "_serf_";

/** Options for a query besides name and payload. */
export interface QueryOptions {
  /** Only members that match all filters respond. Absent: all members. */
  filters?: readonly QueryFilter[];
  /**
   * Whether to send the query only to the nodes that a filter names, each in one packet that may be lost.
   * Otherwise, and always in a very small cluster, all members gossip the query.
   */
  isDirect?: boolean;
  /** Whether every member that receives the query must acknowledge it immediately. */
  requestAck?: boolean;
  /** Number of members that relay a copy of each response, in case the direct packet is lost. */
  relayFactor?: number;
  /** Timeout in milliseconds. Default: depends on the size of the cluster. */
  timeoutMs?: number;
}

/**
 * Thrown when a Serf operation fails or is rejected, such as a join without a response or a query that is too
 * long.
 */
export class SerfError extends Error {
  override readonly name = "SerfError";
}

interface Unanswered {
  message: codec.QueryMessage;
  deadlineMs: number;
}

export interface QueriesOptions {
  config: SerfConfig;
  memberlist: Memberlist;
  members: Members;
  keys: KeyManager;
  random: Random;
  counters: SerfCounters;
  emit(event: SerfEvent): void;
  seen: SeenMessages;
  /** Broadcasts a query to all members. `message` starts with memberlist's type byte. */
  broadcast(message: Uint8Array, origin: { name: string; isOwn: boolean }): void;
}

/** Sends, answers and forwards queries. */
export class Queries {
  readonly log: QueryLog;
  readonly #options: QueriesOptions;
  readonly #open: OpenQueries;
  readonly #unanswered = new Map<string, Unanswered>();
  #voting = false;
  #hasAnnouncedClock = false;

  constructor(options: QueriesOptions) {
    this.#options = options;
    this.log = new QueryLog(options.config.queryBuffer);
    this.#open = new OpenQueries(options.memberlist.timers);
  }

  /** Number of this node's own queries that are still open. */
  get open(): number {
    return this.#open.size;
  }

  /** Number of queries from other nodes that await a response. */
  get unanswered(): number {
    return this.#unanswered.size;
  }

  /** Returns the default timeout of a query, which grows with the cluster. */
  defaultTimeoutMs(): number {
    const { memberlist, config, members } = this.#options;
    const scale = Math.ceil(Math.log10(members.aliveCount + 1));
    return memberlist.config.gossipIntervalMs * config.queryTimeoutMult * Math.max(1, scale);
  }

  /**
   * Sends a query. Returns its Lamport time, which identifies it in {@linkcode close}. Throws {@linkcode SerfError} if the
   * query is too long, a filter is invalid, or too many queries are open.
   */
  ask(name: string, payload: Uint8Array, options: QueryOptions & { handler: QueryHandler }): number {
    const { memberlist, config, members, random } = this.#options;
    const fault = options.filters?.map(filterFault).find((each) => each !== undefined);
    if (fault !== undefined) throw new SerfError(`Cannot send query "${name}": ${fault}`);
    const ltime = this.log.clock.time;
    const timeoutMs = options.timeoutMs ?? this.defaultTimeoutMs();
    const isBroadcast = !options.isDirect || members.aliveCount < MIN_SENT_TO_ALL ||
      ltime % CLOCK_SYNC_INTERVAL === 0;
    const message: codec.QueryMessage = {
      ltime,
      id: random.int(0x7fff_ffff),
      addr: memberlist.self.endpoint.addr,
      port: memberlist.self.endpoint.port,
      sourceNode: memberlist.self.name,
      filters: (options.filters ?? []).map(encodeFilter),
      flags: (options.requestAck ? QueryFlag.ack : 0) | (isBroadcast ? 0 : QueryFlag.noBroadcast),
      relayFactor: options.relayFactor ?? 0,
      timeoutNs: Math.round(timeoutMs * 1e6),
      name,
      payload: payload.length === 0 ? undefined : payload,
    };
    const encoded = codec.encodeQuery(message);
    if (encoded.length > config.querySizeLimit) {
      throw new SerfError(
        `Cannot send query "${name}": ${encoded.length} bytes exceed the limit of ${config.querySizeLimit}`,
      );
    }
    const deadlineMs = memberlist.nowMs + timeoutMs;
    if (
      !this.#open.open(ltime, message.id, { handler: options.handler, deadlineMs, members: members.size })
    ) {
      this.#options.counters.limited++;
      throw new SerfError(`Cannot send query "${name}": too many queries are open`);
    }
    this.#take(message, asUser(encoded), { isOwn: true });
    this.#sendToNamed(options, encoded);
    return ltime;
  }

  /**
   * Broadcasts an empty query once after a restart, to advance the other members' Lamport clocks for queries.
   * A restarted node ignores all queries up to the clock value in its snapshot. Other members' clocks may be
   * behind that value, because they have not seen the queries that were sent directly to single nodes.
   */
  announceClock(): void {
    const isNeeded = this.log.minTime > 0 && this.#options.members.aliveCount >= MIN_SENT_TO_ALL;
    if (!isNeeded || this.#hasAnnouncedClock || this.#open.isFull) return;
    this.#hasAnnouncedClock = true;
    this.close(this.ask(`${INTERNAL_PREFIX}ping`, NO_BYTES, { handler: { onDone() {} } }));
  }

  /** Closes one of this node's own queries before its deadline. */
  close(ltime: number): void {
    this.#open.close(ltime);
  }

  /** Closes all of this node's own queries. */
  closeAll(): void {
    this.#open.closeAll();
  }

  /** Sends the query directly to the nodes that a filter names, so that they need not wait for gossip. */
  #sendToNamed({ filters = [], isDirect }: QueryOptions, encoded: Uint8Array): void {
    const { memberlist, members } = this.#options;
    const names = filters.flatMap((filter) => filter.kind === "nodes" ? filter.nodes : [])
      .filter((name) => name !== memberlist.self.name).slice(0, isDirect ? undefined : DIRECT_TARGETS);
    const endpoints = names.flatMap((name) => members.get(name)?.endpoint ?? []);
    if (endpoints.length > 0) memberlist.sendUserToEach(endpoints, encoded);
  }

  /** Handles a query from another node. `queued` is the whole message, for forwarding. */
  receive(reader: MsgpackReader, queued: Uint8Array): void {
    const message = codec.decodeQuery(reader);
    if (message.addr.length !== 4 && message.addr.length !== 16) {
      throw new DecodeError("query", `the address of its sender has ${message.addr.length} bytes`);
    }
    this.#take(message, queued);
  }

  #take(message: codec.QueryMessage, queued: Uint8Array, { isOwn = false } = {}): void {
    const { memberlist, members, broadcast, seen } = this.#options;
    seen.add(queued);
    const verdict = this.log.accept(message.ltime, message.id);
    if (verdict === "too-many") this.#options.counters.limited++;
    if (verdict !== "new") return;
    this.#options.counters.queries++;
    if ((message.flags & codec.QueryFlag.noBroadcast) === 0) broadcast(queued, { name: message.name, isOwn });
    const self = members.get(memberlist.self.name);
    if (self === undefined || !filtersMatch(message.filters, self)) return;
    if ((message.flags & codec.QueryFlag.ack) !== 0) {
      this.#send(message, { flags: codec.QueryFlag.ack, payload: undefined });
    }
    if (message.name.startsWith(INTERNAL_PREFIX)) return this.#internal(message);
    this.#deliver(message);
  }

  #deliver(message: codec.QueryMessage): void {
    const { memberlist, emit } = this.#options;
    if (this.#unanswered.size >= MAX_UNANSWERED) return void this.#options.counters.limited++;
    const key = `${message.ltime}/${message.id}`;
    const timeoutMs = Math.min(message.timeoutNs / 1e6, MAX_QUERY_MS);
    const deadlineMs = memberlist.nowMs + timeoutMs;
    this.#unanswered.set(key, { message, deadlineMs });
    memberlist.timers.set(deadlineMs, () => this.#unanswered.delete(key));
    const event: QueryEvent = {
      kind: "query",
      ltime: message.ltime,
      id: message.id,
      name: message.name,
      payload: message.payload ?? NO_BYTES,
      sourceNode: message.sourceNode,
      deadlineMs,
    };
    emit(event);
  }

  /**
   * Responds to a delivered query. Throws {@linkcode SerfError} if it was answered already, has expired, or
   * the response is too long.
   */
  respond(query: { ltime: number; id: number }, payload: Uint8Array): void {
    const key = `${query.ltime}/${query.id}`;
    const unanswered = this.#unanswered.get(key);
    if (unanswered === undefined) {
      throw new SerfError(`Cannot answer query ${key}: it was already answered, or has timed out`);
    }
    const { name } = unanswered.message;
    if (!this.#send(unanswered.message, { flags: 0, payload })) {
      const limit = this.#options.config.queryResponseSizeLimit;
      throw new SerfError(
        `Cannot answer query "${name}": ${payload.length} bytes do not fit the limit of ${limit}`,
      );
    }
    this.#unanswered.delete(key);
  }

  /** Sends a response or ack to a query. Returns false if it is too long. */
  #send(query: codec.QueryMessage, answer: { flags: number; payload: Uint8Array | undefined }): boolean {
    const { memberlist, config } = this.#options;
    const response: codec.QueryResponseMessage = {
      ltime: query.ltime,
      id: query.id,
      from: memberlist.self.name,
      flags: answer.flags,
      payload: answer.payload,
    };
    const encoded = codec.encodeQueryResponse(response);
    if (encoded.length > config.queryResponseSizeLimit) return false;
    if (
      memberlist.self.endpoint.equals(query.addr, query.port) && query.sourceNode === memberlist.self.name
    ) {
      this.#open.respond(response);
      return true;
    }
    const to = new Endpoint(query.addr, query.port);
    memberlist.sendUser(to, encoded);
    this.#relay(query, to, encoded);
    return true;
  }

  #relay(query: codec.QueryMessage, to: Endpoint, encoded: Uint8Array): void {
    const { memberlist, config, members } = this.#options;
    if (query.relayFactor === 0 || members.size < query.relayFactor + 1) return;
    const relayed = encodeRelay({ addr: to.addr, port: to.port, zone: "", name: query.sourceNode }, encoded);
    if (relayed.length > config.queryResponseSizeLimit) return;
    for (const node of memberlist.pick(query.relayFactor, (candidate) => candidate.protocolMax >= 5)) {
      memberlist.sendUser(node.endpoint, relayed);
    }
  }

  /**
   * Handles another node's response to a query. The reader must be positioned after the message's type byte.
   */
  receiveResponse(reader: MsgpackReader): void {
    const response = codec.decodeQueryResponse(reader);
    this.#options.counters.queryAnswers++;
    this.#open.respond(response);
  }

  /** Forwards a relayed message. The reader must be positioned after the type byte. */
  receiveRelay(reader: MsgpackReader): void {
    const header = decodeRelayHeader(reader);
    this.#options.counters.relays++;
    const message = reader.bytes.slice(reader.at, reader.end);
    if (message.length === 0) throw new DecodeError("relay", "it holds no message");
    this.#options.memberlist.sendUser(new Endpoint(header.addr, header.port), message);
  }

  #internal(query: codec.QueryMessage): void {
    const operation = query.name.slice(INTERNAL_PREFIX.length);
    switch (operation) {
      case "conflict":
        return this.#answerConflict(query);
      case "install-key":
      case "use-key":
      case "remove-key":
      case "list-keys":
        return this.#answerKeys(query, operation);
    }
  }

  #answerConflict(query: codec.QueryMessage): void {
    const { members, memberlist } = this.#options;
    const name = fromUtf8(query.payload ?? NO_BYTES);
    if (name === undefined || name === memberlist.self.name) return;
    this.#send(query, { flags: 0, payload: encodeConflictResponse(describe(members.get(name))) });
  }

  #answerKeys(query: codec.QueryMessage, operation: KeyOperation): void {
    const { config, keys } = this.#options;
    // Limit the payload so that the query response has space for its other fields: the node's name, and 64
    // bytes for the rest.
    const limit = config.queryResponseSizeLimit - 64 - this.#options.memberlist.self.name.length;
    const payload = keys.handle(operation, { payload: query.payload ?? NO_BYTES, limit });
    this.#send(query, { flags: 0, payload });
  }

  /**
   * Starts name conflict resolution: asks all members which address they know for this node's name. Emits `name-lost` if members
   * respond, but no majority of them reports this node's address.
   */
  voteOnName(): void {
    const { memberlist, emit } = this.#options;
    if (this.#voting || this.#open.isFull) return;
    this.#voting = true;
    const { self } = memberlist;
    let answers = 0;
    let votes = 0;
    this.ask(`${INTERNAL_PREFIX}conflict`, utf8(self.name), {
      handler: {
        onResponse: (_from, payload) => {
          if (payload[0] !== codec.SerfType.conflictResponse) return;
          const member = decodeConflictResponse(new MsgpackReader().reset(payload, 1));
          answers++;
          if (member !== undefined && self.endpoint.equals(member.addr, member.port)) votes++;
        },
        onDone: () => {
          this.#voting = false;
          // Give up this node's name if most of the members that responded assign it to another node. Unlike
          // upstream Serf, keep the name if no member responded, because a lost packet must not stop a node.
          if (answers > 0 && votes < Math.floor(answers / 2) + 1) emit({ kind: "name-lost", votes, answers });
        },
      },
    });
  }
}

/** Upper bound for the timeout of a query from another node, in milliseconds. */
const MAX_QUERY_MS = 3_600_000;

function describe(member: Member | undefined) {
  if (member === undefined) return undefined;
  const [
    protocolMin = 0,
    protocolMax = 0,
    protocolCur = 0,
    delegateMin = 0,
    delegateMax = 0,
    delegateCur = 0,
  ] = member.vsn;
  return {
    name: member.name,
    addr: member.endpoint.addr,
    port: member.endpoint.port,
    tags: member.tags,
    status: member.status,
    protocolMin,
    protocolMax,
    protocolCur,
    delegateMin,
    delegateMax,
    delegateCur,
  };
}

/** Maximum number of queries that this node can have open at the same time. Further queries are rejected. */
export const MAX_OPEN_QUERIES = 1_024;
/**
 * Number of acks that a query accepts in addition to the number of members at its start, because members can join while it is open.
 * The same limit applies to responses.
 */
const SPARE_ANSWERS = 64;

/** Callbacks for the acks and responses to a query. */
export interface QueryHandler {
  onAck?(from: string): void;
  onResponse?(from: string, payload: Uint8Array): void;
  /** Called once when the query closes, at the latest at its deadline. */
  onDone(): void;
}

interface Open {
  id: number;
  handler: QueryHandler;
  acks: Set<string>;
  responses: Set<string>;
  limit: number;
  timer: Timer;
}

/** This node's queries that still accept responses. */
class OpenQueries {
  readonly #open = new Map<number, Open>();
  readonly #timers: TimerHeap;

  constructor(timers: TimerHeap) {
    this.#timers = timers;
  }

  get size(): number {
    return this.#open.size;
  }

  get isFull(): boolean {
    return this.#open.size >= MAX_OPEN_QUERIES;
  }

  /**
   * Starts collecting the acks and responses to a query. Returns false if too many queries are open, or if an
   * open query has the same Lamport time.
   */
  open(
    ltime: number,
    id: number,
    options: { handler: QueryHandler; deadlineMs: number; members: number },
  ): boolean {
    if (this.isFull || this.#open.has(ltime)) return false;
    const timer = this.#timers.set(options.deadlineMs, () => this.close(ltime));
    const limit = options.members + SPARE_ANSWERS;
    this.#open.set(ltime, {
      id,
      handler: options.handler,
      acks: new Set(),
      responses: new Set(),
      limit,
      timer,
    });
    return true;
  }

  /** Closes a query and notifies its handler. Called automatically at the query's deadline. */
  close(ltime: number): void {
    const open = this.#open.get(ltime);
    if (open === undefined) return;
    open.timer.cancel();
    this.#open.delete(ltime);
    open.handler.onDone();
  }

  closeAll(): void {
    for (const ltime of [...this.#open.keys()]) this.close(ltime);
  }

  /**
   * Handles a member's acknowledgement of, or response to, a Serf query that this node has sent. Accepts at
   * most one of each per member.
   */
  respond(response: QueryResponseMessage): void {
    const open = this.#open.get(response.ltime);
    if (open === undefined || open.id !== response.id) return;
    const isAck = (response.flags & QueryFlag.ack) !== 0;
    const seen = isAck ? open.acks : open.responses;
    if (seen.has(response.from) || seen.size >= open.limit) return;
    seen.add(response.from);
    if (isAck) open.handler.onAck?.(response.from);
    else open.handler.onResponse?.(response.from, response.payload ?? NO_BYTES);
  }
}

/** Reports whether all filters of a query match this node. An invalid filter matches no node. */
function filtersMatch(filters: readonly Uint8Array[], node: { name: string; tags: Tags }): boolean {
  return filters.every((bytes) => filterMatches(bytes, node));
}

/**
 * Validates a query filter before this node sends the query. Returns the reason why the filter is invalid; undefined if it is
 * valid.
 */
function filterFault(filter: QueryFilter): string | undefined {
  if (filter.kind === "nodes") return undefined;
  try {
    compileRegExp(filter.expr);
    return undefined;
  } catch (error) {
    if (!(error instanceof RegExpError)) throw error;
    return `tag "${filter.tag}": "${filter.expr}" is not a regular expression: ${error.message}`;
  }
}

function filterMatches(bytes: Uint8Array, node: { name: string; tags: Tags }): boolean {
  try {
    const filter = decodeFilter(bytes);
    if (filter.kind === "nodes") return filter.nodes.includes(node.name);
    const value = node.tags.get(filter.tag) ?? "";
    // Fast path for filters of the form `^value$`, which are the most common. Compiling a regular expression
    // costs more than all other work for a query.
    const [, literal] = /^\^(\w*)\$$/.exec(filter.expr) ?? [];
    return literal === undefined ? compileRegExp(filter.expr).test(value) : value === literal;
  } catch (error) {
    if (error instanceof DecodeError || error instanceof RegExpError) return false;
    throw error;
  }
}
