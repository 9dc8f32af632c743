import { byteAt } from "../../runtime/lib/elements.ts";
import { AliveCache, type AliveRecord } from "../codec/alive_cache.ts";
import { DecodeError } from "../codec/error.ts";
import { decodeAccusation, encodePing } from "../codec/messages.ts";
import { MsgpackReader } from "../codec/msgpack_reader.ts";
import { PacketCodec, type WrapOptions } from "../codec/packet.ts";
import { encodePushPull, type PushPull } from "../codec/push_pull.ts";
import { StreamCodec, type StreamMessage } from "../codec/stream.ts";
import { type Alive, MessageType, NodeState, type PushPullNode } from "../codec/types.ts";
import type { Endpoint } from "../endpoint.ts";
import { TimerHeap } from "../timers.ts";
import { AntiEntropy, Exchanges } from "./exchanges.ts";
import {
  Awareness,
  type Context,
  type Counters,
  type Delegate,
  type Effect,
  newCounters,
} from "./context.ts";
import type { MemberlistConfig } from "./config.ts";
import { Gossiper } from "./gossip.ts";
import { MergeRules } from "./merge_rules.ts";
import type { Node } from "./node.ts";
import { NodeTable } from "./node_table.ts";
import { Prober } from "./prober.ts";
import { type DialResult, Streams } from "./streams.ts";

export interface MemberlistOptions extends WrapOptions {
  config: MemberlistConfig;
  /** Address and port announced to the other nodes. */
  advertise: Endpoint;
  delegate: Delegate;
}

/**
 * Membership by the SWIM protocol with Lifeguard, compatible with hashicorp/memberlist. A state machine without I/O:
 * packets, stream messages, time and commands are inputs, {@linkcode Effect}s are outputs.
 */
export class Memberlist {
  readonly #ctx: Context;
  readonly #gossiper: Gossiper;
  readonly #membership: MergeRules;
  readonly #prober: Prober;
  readonly #streams: Streams;
  readonly #exchanges: Exchanges;
  readonly #antiEntropy: AntiEntropy;
  readonly #reader: MsgpackReader;
  #effects: Effect[] = [];

  constructor(options: MemberlistOptions) {
    const { config, random, delegate } = options;
    const aliveCache = options.aliveCache ?? new AliveCache();
    const effects = () => this.#effects;
    const { name, meta, vsn } = config;
    const { addr, port } = options.advertise;
    this.#reader = new MsgpackReader({ strings: aliveCache.strings });
    this.#ctx = {
      nowMs: 0,
      config,
      random,
      timers: new TimerHeap(),
      table: new NodeTable(random),
      awareness: new Awareness(config.awarenessMaxMultiplier),
      packets: new PacketCodec(options),
      streams: new StreamCodec(options, aliveCache),
      aliveCache,
      delegate,
      counters: newCounters(),
      get effects() {
        return effects();
      },
      self: delegate.createNode(aliveCache.of({ node: name, addr, port, meta, vsn, incarnation: 0 }), 0),
      left: false,
    };
    this.#gossiper = new Gossiper(this.#ctx);
    this.#antiEntropy = new AntiEntropy(this.#ctx, () => this.#exchange());
    this.#membership = new MergeRules(this.#ctx, {
      gossiper: this.#gossiper,
      changed: () => this.#antiEntropy.changed(),
    });
    this.#streams = new Streams(this.#ctx);
    this.#exchanges = new Exchanges(this.#ctx, {
      streams: this.#streams,
      local: (join) => this.#localPushPull(join),
      merge: (remote, merging) => this.#merge(remote, merging),
    });
    this.#prober = new Prober(this.#ctx, {
      gossiper: this.#gossiper,
      streams: this.#streams,
      suspect: (node) =>
        this.#membership.suspect({ incarnation: node.incarnation, node: node.name, from: config.name }),
    });
    this.#membership.useProber(this.#prober);
  }

  /** Codec for stream messages, used by the driver. */
  get streamCodec(): StreamCodec {
    return this.#ctx.streams;
  }

  /**
   * Returns an encoded ping packet for the node with this name. That node sends its ack to the address and
   * port from which the packet came.
   */
  pingPacket(node: string): Uint8Array<ArrayBuffer> {
    return new Uint8Array(this.#ctx.packets.seal([encodePing({ node, seqNo: 0 })]));
  }

  /** The timers of memberlist, which the Serf layer uses as well. */
  get timers(): TimerHeap {
    return this.#ctx.timers;
  }

  get nowMs(): number {
    return this.#ctx.nowMs;
  }

  get config(): MemberlistConfig {
    return this.#ctx.config;
  }

  get self(): Node {
    return this.#ctx.self;
  }

  get counters(): Readonly<Counters> {
    return this.#ctx.counters;
  }

  /** Lifeguard's local health score; 0 is healthy. */
  get healthScore(): number {
    return this.#ctx.awareness.score;
  }

  /** Current sizes of internal collections, for metrics. */
  get sizes() {
    return {
      nodes: this.#ctx.table.size,
      broadcasts: this.#gossiper.queue.size,
      pendingPings: this.#prober.pending,
      openStreams: this.#streams.open,
      timers: this.#ctx.timers.size,
    };
  }

  /** Maximum total size of the messages in one packet including their headers, in bytes. */
  get packetCapacity(): number {
    return this.#ctx.config.udpBufferBytes - this.#ctx.packets.overhead;
  }

  /** Returns all known nodes, including this one and recently dead ones. */
  nodes(): readonly Node[] {
    return this.#ctx.table.values();
  }

  node(name: string): Node | undefined {
    return this.#ctx.table.get(name);
  }

  /** Returns up to `count` random alive nodes for which `isEligible` is true. Never returns this node. */
  pick(count: number, isEligible: (node: Node) => boolean = () => true): Node[] {
    const { self, table } = this.#ctx;
    return table.pick(count, (node) => node !== self && node.state === NodeState.alive && isEligible(node));
  }

  /** Returns and clears the pending effects. */
  takeEffects(): Effect[] {
    const effects = this.#effects;
    if (effects.length > 0) this.#effects = [];
    return effects;
  }

  /**
   * Returns the time at which the next timer expires, and {@linkcode tick} must be called. Returns undefined
   * if no timer is set.
   */
  nextWakeMs(): number | undefined {
    return this.#ctx.timers.nextMs;
  }

  /** Starts probing, gossip and anti-entropy. */
  start(nowMs: number): void {
    this.#ctx.nowMs = nowMs;
    this.#membership.bootstrap();
    this.#gossiper.start();
    this.#prober.start();
    this.#antiEntropy.start();
  }

  /** Runs expired timers. */
  tick(nowMs: number): void {
    this.#ctx.nowMs = nowMs;
    this.#ctx.timers.run(nowMs);
  }

  /** Handles a packet. Skips malformed messages and returns the first error, if any. */
  receivePacket(nowMs: number, from: Endpoint, packet: Uint8Array): DecodeError | undefined {
    const { counters, packets } = this.#ctx;
    this.#ctx.nowMs = nowMs;
    counters.packetsReceived++;
    counters.bytesReceived += packet.length;
    let bad: DecodeError | undefined;
    const guarded = (run: () => void) => {
      try {
        run();
      } catch (error) {
        if (!(error instanceof DecodeError)) throw error;
        bad ??= error;
      }
    };
    // Each message is decoded separately, so that a malformed one does not affect the others.
    guarded(() =>
      packets.open(packet, (bytes, start, end) => guarded(() => this.#dispatch(bytes, start, end, from)))
    );
    if (bad !== undefined) counters.packetsBad++;
    return bad;
  }

  #dispatch(bytes: Uint8Array, start: number, end: number, from: Endpoint): void {
    this.#ctx.counters.messagesReceived++;
    const reader = this.#reader.reset(bytes, start + 1, end);
    switch (bytes[start]) {
      case MessageType.ping:
        return this.#prober.receivePing(reader, from);
      case MessageType.indirectPing:
        return this.#prober.receiveIndirectPing(reader, from);
      case MessageType.ack:
        return this.#prober.receiveAck(reader);
      case MessageType.nack:
        return this.#prober.receiveNack(reader);
      case MessageType.alive:
        return this.#membership.alive(this.#ctx.aliveCache.fromAlive(bytes, start, end));
      case MessageType.suspect:
        return this.#membership.suspect(decodeAccusation(reader));
      case MessageType.dead:
        return this.#membership.dead(decodeAccusation(reader));
      case MessageType.user:
        return this.#ctx.delegate.userMessage(bytes, start + 1, end);
      default:
        throw new DecodeError("packet", `message type ${bytes[start]} is not valid in a packet`);
    }
  }

  /** Handles a message from an accepted stream. Emits an `answer` effect with the same id. */
  receiveStream(nowMs: number, id: number, message: StreamMessage): void {
    this.#ctx.nowMs = nowMs;
    this.#ctx.counters.streamsServed++;
    switch (message.kind) {
      case "pushPull": {
        const own = this.#localPushPull(message.message.join);
        this.#streams.answer(id, encodePushPull(own), message.key);
        this.#merge(message.message);
        return;
      }
      case "ping":
        return this.#streams.answerPing(id, message);
      case "user":
        this.#streams.answer(id);
        return this.#ctx.delegate.userMessage(message.message, 0, message.message.length);
      case "ack":
      case "err":
        return this.#streams.answer(id);
    }
  }

  /** Responds to an accepted stream that could not be decoded. */
  receiveBadStream(nowMs: number, id: number, error: DecodeError): void {
    this.#ctx.nowMs = nowMs;
    this.#streams.answerBad(id, error);
  }

  /** Counts an accepted stream that was closed because the limit on streams or on their memory was reached. */
  streamRefused(): void {
    this.#ctx.counters.streamsRefused++;
  }

  /** Handles the response or error of a stream that this state machine asked to open with a `dial` effect. */
  dialed(nowMs: number, id: number, result: DialResult): void {
    this.#ctx.nowMs = nowMs;
    this.#streams.dialed(id, result);
  }

  /** Exchanges full states with one node. `done` receives an error message, or undefined on success. */
  pushPull(to: Endpoint, options: { join: boolean }, done: (error: string | undefined) => void): void {
    this.#exchanges.begin(to, options, done);
  }

  /** Sends a Serf message, with its type byte, to one node by packet. */
  sendUser(to: Endpoint, message: Uint8Array): void {
    this.#gossiper.send(to, withType(MessageType.user, message), { piggyback: false });
  }

  /**
   * Sends a Serf message to several nodes by packet. Unlike repeated calls of {@linkcode sendUser}, this
   * compresses and encrypts the packet only once.
   */
  sendUserToEach(to: readonly Endpoint[], message: Uint8Array): void {
    this.#gossiper.sendToEach(to, withType(MessageType.user, message));
  }

  /** Sends a Serf message by stream. */
  sendUserStream(to: Endpoint, message: Uint8Array, done: (error: string | undefined) => void): void {
    this.#streams.sendUser(to, message, done);
  }

  /** Changes and broadcasts this node's meta data. */
  updateMeta(meta: Uint8Array): void {
    this.#membership.updateSelf(meta);
  }

  /** Changes and broadcasts this node's address. */
  moveTo(endpoint: Endpoint): void {
    this.#membership.moveSelf(endpoint);
  }

  /** Schedules the next gossip round, unless it is already scheduled. Called after Serf has queued a message. */
  kick(): void {
    this.#gossiper.kick();
  }

  /** Node table, including removed nodes that Serf still lists. */
  get table(): NodeTable {
    return this.#ctx.table;
  }

  /** Adds nodes as alive without a broadcast, for a cluster whose members are known in advance. */
  preload(nowMs: number, nodes: readonly AliveRecord[]): void {
    this.#ctx.nowMs = nowMs;
    this.#membership.preload(nodes);
  }

  /**
   * Leaves the cluster. Calls `done` once the leave message has been sent to enough nodes. Afterwards, this node still responds to
   * pings.
   */
  leave(done: () => void): void {
    const { self } = this.#ctx;
    if (this.#ctx.left) return done();
    this.#ctx.left = true;
    this.#prober.stop();
    const alone = !this.nodes().some((node) => node !== self && !node.gone);
    this.#membership.dead(
      { incarnation: self.incarnation, node: self.name, from: self.name },
      { onSent: alone ? undefined : done },
    );
    if (alone) done();
  }

  #exchange(): void {
    const [partner] = this.pick(1);
    if (partner === undefined || this.#ctx.left) return;
    this.pushPull(partner.endpoint, { join: false }, () => {});
  }

  #localPushPull(join: boolean): PushPull {
    const nodes = this.nodes().map(({ state, incarnation, aliveRecord }) => {
      if (state === NodeState.alive && incarnation === aliveRecord.incarnation) return aliveRecord;
      const { node, addr, port, meta, vsn } = aliveRecord;
      return { node, addr, port, meta, vsn, incarnation, state };
    });
    return { join, nodes, userState: this.#ctx.delegate.localState(join) };
  }

  #merge(remote: PushPull, { answered } = { answered: false }): string | undefined {
    const { counters, delegate } = this.#ctx;
    counters.pushPulls++;
    const conflict = versionConflict(remote.nodes, this.nodes());
    if (conflict !== undefined) {
      counters.mergesRefused++;
      return conflict;
    }
    this.#membership.merge(remote.nodes, { answered });
    if (remote.userState.length === 0) return undefined;
    try {
      delegate.mergeRemoteState(remote.userState, { join: remote.join });
    } catch (error) {
      if (!(error instanceof DecodeError)) throw error;
      counters.streamsFailed++;
      return error.message;
    }
  }
}

function withType(type: number, message: Uint8Array): Uint8Array {
  const out = new Uint8Array(message.length + 1);
  out[0] = type;
  out.set(message, 1);
  return out;
}

/**
 * Checks whether the nodes of a push/pull and the known nodes have compatible protocol versions: all alive nodes must support the
 * current versions of every node. Returns a description of the conflict, or undefined if there is none.
 */
function versionConflict(remote: readonly PushPullNode[], local: readonly Node[]): string | undefined {
  const range = { maxPMin: 0, minPMax: 255, maxDMin: 0, minDMax: 255 };
  const widen = (vsn: Uint8Array) => {
    if (vsn.length < 6) return;
    range.maxPMin = Math.max(range.maxPMin, byteAt(vsn, 0));
    range.minPMax = Math.min(range.minPMax, byteAt(vsn, 1));
    range.maxDMin = Math.max(range.maxDMin, byteAt(vsn, 3));
    range.minDMax = Math.min(range.minDMax, byteAt(vsn, 4));
  };
  // The previous node's protocol versions (`vsn`). Most nodes share the same array object, so a node is
  // skipped if its array is the one that was just checked.
  let last: Uint8Array | undefined;
  for (const { state, vsn } of remote) {
    if (vsn !== last && state === NodeState.alive) widen(last = vsn);
  }
  for (const { state, vsn } of local) {
    if (vsn !== last && state === NodeState.alive) widen(last = vsn);
  }
  const check = (name: string, vsn: Alive["vsn"]) => {
    const protocol = vsn[2] ?? 0;
    const delegate = vsn[5] ?? 0;
    if (protocol < range.maxPMin || protocol > range.minPMax) {
      return `node "${name}" speaks memberlist protocol ${protocol}, the others ${range.maxPMin} to ${range.minPMax}`;
    }
    if (delegate < range.maxDMin || delegate > range.minDMax) {
      return `node "${name}" speaks Serf protocol ${delegate}, the others ${range.maxDMin} to ${range.minDMax}`;
    }
  };
  last = undefined;
  for (const node of remote) {
    if (node.vsn === last) continue;
    last = node.vsn;
    const conflict = check(node.node, node.vsn);
    if (conflict !== undefined) return conflict;
  }
  for (const node of local) {
    // Skip nodes that never sent their protocol versions. They would otherwise look incompatible, and make
    // every exchange of full states fail.
    if (node.vsn === last || node.vsn.length < 6) continue;
    last = node.vsn;
    const conflict = check(node.name, node.vsn);
    if (conflict !== undefined) return conflict;
  }
}
