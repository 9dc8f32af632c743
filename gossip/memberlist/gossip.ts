import { elementAt } from "../../runtime/lib/elements.ts";
import { NodeState } from "../codec/types.ts";
import type { Endpoint } from "../endpoint.ts";
import type { Timer } from "../timers.ts";
import { BroadcastQueue, type PickOptions, type QueueOptions, retransmitLimit } from "./broadcast_queue.ts";
import type { Context } from "./context.ts";
import type { Node } from "./node.ts";

/** Overhead per message in a compound message, in bytes. */
const PART_OVERHEAD = 2;
/** Size of a compound message's header, in bytes. */
const COMPOUND_HEAD = 2;
/**
 * Maximum number of queued membership broadcasts. Above it, the broadcasts with the most transmissions are dropped. Their content
 * still spreads by push/pull, which runs more often during many changes.
 */
export const MAX_BROADCASTS = 1_024;

/** Queue length above which a gossip round is sent to more nodes than configured. */
export const BACKLOG = 64;
/** Maximum number of nodes per gossip round while more than {@linkcode BACKLOG} broadcasts are queued. */
const CATCH_UP_NODES = 32;
/** Maximum number of gossip packets per second while more than {@linkcode BACKLOG} broadcasts are queued. */
const CATCH_UP_PACKETS = 60;

/**
 * Disseminates broadcasts: in periodic gossip rounds, piggybacked on other packets, and immediately to a few
 * nodes.
 */
export class Gossiper {
  readonly queue: BroadcastQueue;
  readonly #ctx: Context;
  #phaseMs: number | undefined;
  #tick: Timer | undefined;
  #flush: Timer | undefined;
  #tokens = 0;
  #tokensAtMs = 0;

  constructor(ctx: Context) {
    this.#ctx = ctx;
    this.queue = new BroadcastQueue(() => retransmitLimit(ctx.config.retransmitMult, ctx.table.size));
  }

  /** Starts gossip after a random delay of up to one interval. */
  start(): void {
    const { nowMs, random, config } = this.#ctx;
    this.#phaseMs = nowMs + random.float() * config.gossipIntervalMs;
    this.#tokens = config.eager?.burst ?? 0;
    this.#tokensAtMs = nowMs;
    this.kick();
  }

  /** Queues a memberlist message for gossip. It replaces a queued one with the same subject. */
  broadcast(message: Uint8Array, options: QueueOptions): void {
    this.queue.queue(message, options);
    if (this.queue.size > MAX_BROADCASTS) {
      this.#ctx.counters.broadcastsDropped += this.queue.prune(MAX_BROADCASTS);
    }
    this.kick();
  }

  /** Starts the gossip timers if messages are queued. Without queued messages, no timer runs. */
  kick(): void {
    if (this.#phaseMs === undefined) return;
    this.#armTick();
    if (this.#ctx.config.eager !== undefined) this.#armFlush();
  }

  /** Sends a message. With `piggyback`, adds as many queued broadcasts as fit into the packet. */
  send(to: Endpoint, message: Uint8Array, options: { piggyback: boolean; extra?: Uint8Array }): void {
    const messages = options.extra ? [message, options.extra] : [message];
    if (options.piggyback) {
      const used = message.length + PART_OVERHEAD +
        (options.extra ? options.extra.length + PART_OVERHEAD : 0);
      this.#pick({ overhead: PART_OVERHEAD, limit: this.#budget() - used }, messages);
    }
    this.#packet(to, this.#ctx.packets.seal(messages));
  }

  /** Sends the same packet with one message to several nodes. */
  sendToEach(targets: readonly Endpoint[], message: Uint8Array): void {
    const packet = this.#ctx.packets.seal([message]);
    for (const to of targets) this.#packet(to, packet);
  }

  #packet(to: Endpoint, packet: Uint8Array): void {
    this.#ctx.counters.packetsSent++;
    this.#ctx.counters.bytesSent += packet.length;
    this.#ctx.effects.push({ kind: "packet", to, packet });
  }

  #budget(): number {
    return this.#ctx.config.udpBufferBytes - COMPOUND_HEAD - this.#ctx.packets.overhead;
  }

  #pick(options: PickOptions, into: Uint8Array[]): number {
    const used = this.queue.pick(options, into);
    return used + this.#ctx.delegate.broadcasts({ ...options, limit: options.limit - used }, into);
  }

  #armTick(): void {
    if (this.#tick !== undefined || this.#phaseMs === undefined || !this.#anythingQueued()) return;
    const { nowMs, config, timers } = this.#ctx;
    const interval = config.gossipIntervalMs;
    const rounds = Math.max(0, Math.floor((nowMs - this.#phaseMs) / interval) + 1);
    this.#tick = timers.set(this.#phaseMs + rounds * interval, () => {
      this.#tick = undefined;
      this.#round();
      this.#armTick();
    });
  }

  #anythingQueued(): boolean {
    return this.queue.size > 0 || this.#ctx.delegate.queued().size > 0;
  }

  #round(): void {
    const { table, config } = this.#ctx;
    const fanout = this.#fanout();
    const nodes = table.pick(fanout, (candidate) => this.#hears(candidate));
    if (nodes.length === 0) return;
    // If many messages are queued, send `fanout` packets even if the cluster has fewer nodes than that, so
    // that some nodes get several. Otherwise the queue would drain too slowly.
    const packets = fanout > config.gossipNodes ? fanout : nodes.length;
    for (let i = 0; i < packets; i++) {
      const node = elementAt(nodes, i % nodes.length);
      const messages: Uint8Array[] = [];
      this.#pick({ overhead: PART_OVERHEAD, limit: this.#budget() }, messages);
      if (messages.length === 0) return;
      this.#packet(node.endpoint, this.#ctx.packets.seal(messages));
    }
  }

  /**
   * Returns how many nodes to send gossip to in each round: the configured number, or more if many messages
   * are queued.
   */
  #fanout(): number {
    const { gossipNodes, gossipIntervalMs } = this.#ctx.config;
    const waiting = this.queue.size + this.#ctx.delegate.queued().size;
    if (waiting <= BACKLOG) return gossipNodes;
    const most = Math.min(CATCH_UP_NODES, Math.floor(CATCH_UP_PACKETS * gossipIntervalMs / 1_000));
    return Math.max(gossipNodes, Math.min(most, Math.ceil(gossipNodes * waiting / BACKLOG)));
  }

  /**
   * Reports whether to send gossip to a node. Includes nodes that died recently, so that they can refute the report of their death.
   */
  #hears(node: Node): boolean {
    const { self, nowMs, config } = this.#ctx;
    if (node === self || node.state === NodeState.left) return false;
    return node.state !== NodeState.dead || nowMs - node.stateChangeMs <= config.gossipToTheDeadMs;
  }

  #armFlush(): void {
    const { config, nowMs, timers } = this.#ctx;
    if (this.#flush !== undefined || config.eager === undefined || !this.#anythingFresh()) return;
    this.#refill();
    const waitMs = this.#tokens >= 1 ? 0 : (1 - this.#tokens) * config.eager.refillMs;
    this.#flush = timers.set(nowMs + waitMs, () => {
      this.#flush = undefined;
      if (this.#eagerRound()) this.#armFlush();
    });
  }

  #anythingFresh(): boolean {
    return this.queue.fresh > 0 || this.#ctx.delegate.queued().fresh;
  }

  #refill(): void {
    const { config, nowMs } = this.#ctx;
    if (config.eager === undefined) return;
    this.#tokens = Math.min(
      config.eager.burst,
      this.#tokens + (nowMs - this.#tokensAtMs) / config.eager.refillMs,
    );
    this.#tokensAtMs = nowMs;
  }

  /**
   * Sends new broadcasts immediately to a few nodes. This counts as only one transmission toward each
   * broadcast's retransmit limit. Returns false if nothing was sent.
   */
  #eagerRound(): boolean {
    const { config, table, self } = this.#ctx;
    if (config.eager === undefined) return false;
    const targets = table.pick(config.eager.fanout, (node) => node !== self && !node.gone);
    if (targets.length === 0) return false;
    const messages: Uint8Array[] = [];
    this.#pick({ overhead: PART_OVERHEAD, limit: this.#budget(), freshOnly: true }, messages);
    if (messages.length === 0) return false;
    this.#refill();
    this.#tokens = Math.max(0, this.#tokens - 1);
    this.#ctx.counters.eagerRounds++;
    const packet = this.#ctx.packets.seal(messages);
    for (const node of targets) this.#packet(node.endpoint, packet);
    return true;
  }
}
