import {
  type AskOptions,
  createSerf,
  distanceS,
  type KeyResult,
  type MemberInfo,
  type MetricsRegistry,
  type Profile,
  type Query,
  type QueryFilter,
  type QueryResult,
  rotateKey,
  type Rotation,
  type Serf,
  type SerfListener,
  type Transport,
} from "../../../gossip/mod.ts";
import { cannot, reasonOf, wrapError } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { repeat } from "../../../runtime/lib/repeat.ts";
import type { HostPort } from "../../config.ts";
import type { PeerLocation } from "../peer/mod.ts";
import { clusterEventSubject } from "../core/broadcast/state_broadcaster.ts";
import type { ClusterMember } from "../core/contract.ts";
import { GOSSIP, PROTOCOL_VERSION, SENT_TO_ALL, TAG, TRANSIENT_EVENTS } from "../core/tags.ts";

/**
 * Maximum total size of a Serf user event's name and payload, in bytes, as in the upstream Go implementation.
 */
export const USER_EVENT_LIMIT = 2_048;
/**
 * Serf resolves a conflict between two nodes with the same name by a vote. For this many milliseconds after
 * startup, this node gives up its name if it loses any such vote, which stops a newly started clone of a
 * running node. After that time, it gives up its name only if the cluster's records show another member with
 * that name.
 */
export const NAME_DISPUTE_MS = 60_000;
/**
 * How often the cluster tries to reconnect to a member that it considers failed, in milliseconds. This is the
 * only way to find a node again after a long partition. The interval is about the duration of one attempt,
 * instead of Serf's default of 30 s.
 */
const RECONNECT_MS = 10_000;

export interface SerfMemberOptions {
  name: string;
  nodeId: string;
  bind: HostPort;
  advertise?: HostPort;
  profile: Profile;
  /** Serf tags in addition to protocol version and node id. */
  tags: Readonly<Record<string, string>>;
  /** Gossip keys, with the primary key first. Empty if gossip is not encrypted. */
  keys: readonly Uint8Array[];
  keyringFile?: string;
  /** If set, requests through gossip to change this node's keys are rejected with this message. */
  keyChangeRefusal?: string;
  snapshotFile: string;
  /** Last known addresses of the other members, through which a restarted node rejoins the cluster. */
  knownAddresses?: readonly HostPort[];
  /** Reports whether a participant in gossip is an admitted member of the cluster. */
  isMember: (participant: ClusterMember) => boolean;
  /**
   * Returns whether another member could really have the same name as this node. Serf resolves a name
   * conflict by a vote, which anyone with the gossip key can forge. So if this returns false, a lost vote is
   * ignored after {@linkcode NAME_DISPUTE_MS}.
   */
  mayShareName: () => boolean;
  /** Returns the ids of all members; undefined if nodes can take part without enrolment. */
  memberIds?: () => string[] | undefined;
  /** Transport for gossip packets and streams; by default UDP and TCP sockets on `bind`. */
  transport?: Transport;
  metrics?: MetricsRegistry;
  log: Log;
}

/** Callbacks for membership changes, user events and queries. */
export interface SerfMemberListener {
  /** Called after each change of {@linkcode SerfMember.members}. This is how the cluster core learns that a node has failed. */
  members?(): void;
  userEvent?(name: string, payload: Uint8Array): void;
  direct?(payload: Uint8Array): void;
  query?(query: Query): void;
  /** Called once when this node has lost a name conflict: the name belongs to another node now, so this agent must stop. */
  nameLost?(): void;
  /** Called after `members` for each member that joins, leaves, fails, changes or is removed. Rescheduling does not depend on it. */
  memberEvent?(member: ClusterMember, what: "joined" | "left" | "failed" | "reaped" | "updated"): void;
}

/** Serf query filter that selects Hypercore agents with the same protocol version as this one. */
export const AGENTS: QueryFilter = { kind: "tag", tag: TAG.protocol, expr: `^${PROTOCOL_VERSION}$` };
/** Timeout of a query that expects no responses, in milliseconds. */
const NOTIFY_MS = 1_000;
/** How often a join that keeps failing checks whether it is still needed, in milliseconds. */
const JOIN_CHECK_MS = 10_000;

const EVENT_NAMES = {
  "member-join": "joined",
  "member-leave": "left",
  "member-failed": "failed",
  "member-reap": "reaped",
  "member-update": "updated",
} as const;

/**
 * Membership of this node in the Serf cluster. The node announces its id, certificate fingerprint and other properties to the
 * members as Serf tags.
 */
export class SerfMember implements AsyncDisposable {
  /** Time at which gossip started, on the monotonic clock, in milliseconds. */
  readonly startedMs = performance.now();
  readonly #serf: Serf;
  readonly #options: SerfMemberOptions;
  readonly #closing = new AbortController();
  readonly #listeners = new Set<SerfMemberListener>();
  #hasName = true;
  #joining: Promise<void> = Promise.resolve();
  #members: ReadonlyMap<string, ClusterMember> | undefined;
  #participants: ReadonlyMap<string, ClusterMember> | undefined;

  private constructor(serf: Serf, options: SerfMemberOptions) {
    this.#serf = serf;
    this.#options = options;
    serf.listen((event) => this.#heard(event));
  }

  /** Binds the address and starts gossip. If the address is in use, throws an Error that contains it. */
  static async open(options: SerfMemberOptions): Promise<SerfMember> {
    const serf = await createSerf({
      name: options.name,
      bind: options.bind,
      advertise: options.advertise,
      profile: options.profile,
      tags: tagsOf(options),
      keys: options.keys,
      keyringFile: options.keyringFile,
      keyChangeRefusal: options.keyChangeRefusal,
      snapshotFile: options.snapshotFile,
      knownAddresses: options.knownAddresses,
      rejoinAfterLeave: true,
      serf: {
        userEventSizeLimit: USER_EVENT_LIMIT,
        reconnectIntervalMs: RECONNECT_MS,
        eventSubject: clusterEventSubject,
        transientEvents: TRANSIENT_EVENTS,
        sentToAll: SENT_TO_ALL,
      },
      transport: options.transport,
      metrics: options.metrics,
      log: options.log,
    });
    return new SerfMember(serf, options);
  }

  get serf(): Serf {
    return this.#serf;
  }

  get isEncrypted(): boolean {
    return this.#options.keys.length > 0;
  }

  /** Current gossip keys, with the primary key first. Empty without encryption. */
  get keys(): readonly Uint8Array[] {
    return this.#serf.keys() ?? [];
  }

  /** Entry of this node in the member list. */
  get self(): ClusterMember {
    return this.members().get(this.#options.nodeId)!;
  }

  /** Returns all members by node id, including this node. The map is replaced after each change. */
  members(): ReadonlyMap<string, ClusterMember> {
    const { isMember, nodeId } = this.#options;
    return this.#members ??= new Map(
      [...this.participants()].filter(([id, each]) => id === nodeId || isMember(each)),
    );
  }

  /** Returns all participants in gossip by node id: members, and other nodes that have the gossip key but are not admitted. */
  participants(): ReadonlyMap<string, ClusterMember> {
    if (this.#participants !== undefined) return this.#participants;
    const members = new Map<string, ClusterMember>();
    for (const info of this.#serf.members()) {
      const member = clusterMember(info);
      const other = members.get(member.id);
      // A renamed node appears in Serf's member list under both names for a while. Keep only the entry with
      // the higher `rank`.
      if (other === undefined || rank(member) > rank(other)) members.set(member.id, member);
    }
    return this.#participants = members;
  }

  /** Announces a tag of this node, or withdraws the tag if `value` is undefined. */
  setTag(name: string, value: string | undefined): void {
    const { [name]: _before, ...others } = this.self.tags;
    this.#serf.setTags(value === undefined ? others : { ...others, [name]: value });
  }

  /** Re-evaluates `isMember` for all participants, and notifies the listeners. */
  membersChanged(): void {
    this.#members = undefined;
    for (const listener of this.#listeners) listener.members?.();
  }

  /** Returns a member's address and certificate fingerprint; undefined if the node is not a member. */
  locate(nodeId: string): PeerLocation | undefined {
    const member = this.members().get(nodeId);
    if (member === undefined) return undefined;
    return { name: member.name, ...member.address, fingerprint: member.tags[TAG.fingerprint] ?? "" };
  }

  named(name: string): ClusterMember | undefined {
    const info = this.#serf.member(name);
    return info && clusterMember(info);
  }

  /** Adds a listener. Returns a function that removes it. */
  listen(listener: SerfMemberListener): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  /**
   * Tries once to join the cluster through these addresses. Returns the number of addresses that responded. Throws `unavailable` if
   * none did.
   */
  async join(addresses: readonly string[], signal?: AbortSignal): Promise<number> {
    try {
      return await this.#serf.join(addresses, { signal });
    } catch (error) {
      throw wrapError(error, "unavailable", { isWhole: true });
    }
  }

  /**
   * Joins the cluster in the background. Retries with exponential backoff and jitter until one of the
   * addresses responds. Also stops once all members have been found in another way, because the addresses may
   * belong to removed nodes.
   */
  keepJoining(addresses: readonly string[]): void {
    if (addresses.length > 0) this.#joining = this.#keepJoining(addresses);
  }

  async #keepJoining(addresses: readonly string[]): Promise<void> {
    const { memberIds, log } = this.#options;
    const found = new AbortController();
    const signal = AbortSignal.any([this.#closing.signal, found.signal]);
    using _checks = repeat(() => {
      if (memberIds?.()?.every((id) => this.members().get(id)?.status === "alive")) found.abort();
    }, { pauseMs: JOIN_CHECK_MS });
    try {
      const joined = await this.#serf.retryJoin(addresses, { signal });
      log.info("joined the cluster", { answered: joined, members: this.members().size });
    } catch (error) {
      if (!signal.aborted) log.error("cannot join", { reason: reasonOf(error) });
    }
  }

  /** Broadcasts a user event. Throws `invalid` if it is too long. */
  broadcast(name: string, payload: Uint8Array, options: { coalesce?: boolean } = {}): void {
    this.#orInvalid(() => this.#serf.userEvent(name, payload, { coalesce: options.coalesce ?? false }));
  }

  /** Sends a packet to some members, by node id. Throws `invalid` if it is too long. */
  sendDirect(nodeIds: readonly string[], payload: Uint8Array): void {
    const members = this.members();
    this.#orInvalid(() =>
      this.#serf.sendDirect(nodeIds.flatMap((id) => members.get(id)?.name ?? []), payload)
    );
  }

  /**
   * Sends a message to all Hypercore agents, but not to nodes that run the upstream Go implementation. The
   * message is a Serf query with a tag filter and expects no responses. Throws `invalid` if it is too long.
   */
  notifyAgents(name: string, payload: Uint8Array): void {
    this.#orInvalid(() => {
      this.#serf.query(name, { payload, filters: [AGENTS], timeoutMs: NOTIFY_MS });
    });
  }

  /**
   * Sends a Serf query to the members and collects the responses. Throws `invalid` if the query is too long or a filter is
   * malformed.
   */
  async ask(name: string, options: AskOptions): Promise<QueryResult> {
    try {
      return await this.#serf.query(name, options);
    } catch (error) {
      throw wrapError(error, "invalid", { isWhole: true });
    }
  }

  /** Responds to a query. A response that is too late or too long is logged and dropped. */
  answer(query: Query, payload: Uint8Array): void {
    try {
      this.#serf.respond(query, payload);
    } catch (error) {
      this.#options.log.debug("cannot respond to a gossip query", {
        query: query.name,
        reason: reasonOf(error),
      });
    }
  }

  /** Returns the estimated round-trip time between two members, in milliseconds; undefined if unknown. */
  rttMs(from: string, to: string = this.#serf.name): number | undefined {
    const { coordinates } = this.#serf.core;
    const of = (name: string) => name === this.#serf.name ? coordinates.own : coordinates.other(name);
    const [a, b] = [of(from), of(to)];
    return a && b && distanceS(a, b) * 1_000;
  }

  /**
   * Marks a failed member as left; with `prune`, removes it from the member list. Throws `not-found` if no member has this name,
   * and `precondition` if the member is alive, unless the failure detector has found it stale.
   */
  async forceLeave(
    name: string,
    { prune, isStale }: { prune?: boolean; isStale?: boolean } = {},
  ): Promise<void> {
    const member = this.#serf.member(name);
    if (member === undefined) {
      throw cannot(`make node "${name}" leave`, "not-found", "no member has this name");
    }
    // Refuse to force out a live member. It would refute the leave, so there would be no lasting effect,
    // except that with `prune` it would be missing from the member list for a while. A stale member (one
    // without heartbeats) may be forced out: it has failed, although Serf has not noticed that yet.
    if (member.status === "alive" && !isStale) {
      const reason = 'it is alive; run "hypercore node leave" on it';
      throw cannot(`make node "${name}" leave`, "precondition", reason);
    }
    await this.#serf.forceLeave(name, { prune });
  }

  /** Rotates the cluster's gossip key without disconnecting any member; see {@linkcode rotateKey}. */
  rotateKey(key: Uint8Array): Promise<Rotation> {
    return rotateKey(this.#serf, key);
  }

  manageKeys(operation: "list" | "install" | "use" | "remove", key?: Uint8Array): Promise<KeyResult> {
    if (operation === "list") return this.#serf.listKeys();
    if (key === undefined) throw cannot(`${operation} a gossip key`, "invalid", "none is given");
    if (operation === "install") return this.#serf.installKey(key);
    return operation === "use" ? this.#serf.useKey(key) : this.#serf.removeKey(key);
  }

  /**
   * Leaves the cluster gracefully, so that the other members do not treat this node as failed. If this node has lost a name
   * conflict, sends no message, because the message would mark the other node with this name as left.
   */
  async leave(): Promise<void> {
    this.#closing.abort();
    if (this.#hasName) await this.#serf.leave();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort();
    await this.#joining;
    await this.#serf[Symbol.asyncDispose]();
  }

  #heard(event: Parameters<SerfListener>[0]): void {
    switch (event.kind) {
      case "user":
        for (const listener of this.#listeners) listener.userEvent?.(event.name, event.payload);
        return;
      case "direct":
        for (const listener of this.#listeners) listener.direct?.(event.payload);
        return;
      case "query":
        for (const listener of this.#listeners) listener.query?.(event);
        return;
      case "name-conflict":
        this.#options.log.error("two nodes claim the same name", {
          name: event.name,
          other: event.other,
        });
        return;
      case "name-lost":
        this.#loseName(event);
        return;
      case "keyring":
        return;
    }
    // The remaining kinds of events, such as `member-failed`, change the membership. Clear the cached member
    // lists.
    this.#members = this.#participants = undefined;
    for (const listener of this.#listeners) {
      listener.members?.();
      for (const info of event.members) listener.memberEvent?.(clusterMember(info), EVENT_NAMES[event.kind]);
    }
  }

  #loseName({ votes, answers }: { votes: number; answers: number }): void {
    if (!this.#hasName) return;
    const { name, log, mayShareName } = this.#options;
    const vote = { name, votes, answers };
    if (performance.now() - this.startedMs >= NAME_DISPUTE_MS && !mayShareName()) {
      return log.warn("ignored a vote against this node's name: no other member has it", vote);
    }
    this.#hasName = false;
    log.error(
      "the cluster gave this node's name to another node: stopping; start it with another --node-name",
      vote,
    );
    for (const listener of this.#listeners) listener.nameLost?.();
  }

  #orInvalid(work: () => void): void {
    try {
      work();
    } catch (error) {
      throw wrapError(error, "invalid", { isWhole: true });
    }
  }
}

function tagsOf({ nodeId, tags }: Pick<SerfMemberOptions, "nodeId" | "tags">): Record<string, string> {
  return { ...tags, [TAG.protocol]: PROTOCOL_VERSION, [TAG.id]: nodeId };
}

function clusterMember(info: MemberInfo): ClusterMember {
  const tags = Object.fromEntries(info.tags);
  return {
    id: tags[TAG.id] || info.name,
    name: info.name,
    status: info.status === "none" ? "failed" : info.status,
    address: { host: info.host, port: info.port },
    tags,
  };
}

/**
 * Returns the priority of a member entry by its status. Of several entries with the same node id, the one with the highest priority
 * is used.
 */
function rank({ status }: ClusterMember): number {
  return { alive: 3, leaving: 2, failed: 1, left: 0 }[status];
}

/** A Serf query to a single member. */
export interface Question {
  /** Name of the member. */
  member: string;
  payload: Uint8Array;
  /** Timeout of the query, in milliseconds. */
  timeoutMs: number;
  signal?: AbortSignal;
}

/** Sends a Serf query to one member. Returns its first response; undefined after the timeout. Throws if `signal` aborts. */
export async function askOne(
  membership: Pick<SerfMember, "ask">,
  { member, payload, timeoutMs, signal }: Question,
): Promise<Uint8Array | undefined> {
  const enough = new AbortController();
  let answer: Uint8Array | undefined;
  await membership.ask(GOSSIP.query, {
    payload,
    filters: [{ kind: "nodes", nodes: [member] }],
    timeoutMs,
    signal: signal === undefined ? enough.signal : AbortSignal.any([enough.signal, signal]),
    onResponse(from, response) {
      if (from !== member || answer !== undefined) return;
      answer = response;
      // Defer the abort, because gossip is still processing the response packet.
      queueMicrotask(() => enough.abort());
    },
  });
  signal?.throwIfAborted();
  return answer;
}
