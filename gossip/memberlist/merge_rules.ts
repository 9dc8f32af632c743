import { byteAt } from "../../runtime/lib/elements.ts";
import { AliveRecord } from "../codec/alive_cache.ts";
import { encodeDead, encodeSuspect } from "../codec/messages.ts";
import { equalBytes } from "../codec/text.ts";
import { type Dead, NodeState, type PushPullNode, type Suspect } from "../codec/types.ts";
import type { Endpoint } from "../endpoint.ts";
import type { Subject } from "./broadcast_queue.ts";
import type { Context } from "./context.ts";
import type { Gossiper } from "./gossip.ts";
import { type Node, Suspicion, suspicionMinMs } from "./node.ts";
import type { Prober } from "./prober.ts";

/** Maximum number of nodes in the table. At the limit, alive messages of unknown nodes are ignored. */
export const MAX_NODES = 65_536;
/**
 * Maximum number of last-chance probes that a suspected node gets before it is declared dead. Each answered
 * probe extends the suspicion. A node that answers all of them, but never refutes the suspicion with an alive
 * message, is declared dead anyway.
 */
const MAX_FINAL_PROBES = 3;
/**
 * Factor by which the suspicion timeout is shortened if a suspected node gets one last probe before it is
 * declared dead. A probe is stronger evidence than a longer wait.
 */
const FINAL_PROBE_TIMEOUT_FACTOR = 0.75;
/**
 * Factor by which the minimum suspicion timeout is shortened if a suspected node gets one last probe before
 * it is declared dead. The minimum applies once enough nodes have confirmed the suspicion. See also
 * {@linkcode FINAL_PROBE_TIMEOUT_FACTOR}.
 */
const CONFIRMED_TIMEOUT_FACTOR = 0.5;
/** Maximum number of alive messages from one push/pull that are forwarded by gossip. */
const MAX_FORWARDED_PER_MERGE = 64;
/**
 * Expected number of nodes that probe a suspected node one last time without delay, before they declare it
 * dead. All other nodes wait before their last probe, to avoid a burst of probes.
 */
const IMMEDIATE_FINAL_PROBERS = 64;
/** How many of its own former addresses the local node remembers. */
const FORMER_ADDRESSES = 4;

/** Applies membership messages to the node table, by SWIM's merge rules. */
export class MergeRules {
  readonly #ctx: Context;
  readonly #gossiper: Gossiper;
  readonly #changed: () => void;
  /**
   * How many more alive messages this node may gossip to others while it merges a peer's full state. Infinity
   * outside such a merge.
   */
  #passOn = Infinity;
  #prober: Prober | undefined;
  /**
   * Queue key for the alive messages with which this node refutes a suspicion about itself. A broadcast
   * replaces the queued one with the same key, so a separate key keeps other broadcasts about this node from
   * replacing a refutation.
   */
  readonly #refutation: Subject = { queued: undefined };
  readonly #goodbye: Subject = { queued: undefined };
  /** Former addresses of this node since it started, most recent first. */
  #former: Endpoint[] = [];

  /** `changed` is called for every node that joins or leaves. */
  constructor(ctx: Context, options: { gossiper: Gossiper; changed: () => void }) {
    this.#ctx = ctx;
    this.#gossiper = options.gossiper;
    this.#changed = options.changed;
  }

  /**
   * Sets the prober, which checks possible name conflicts. Not a constructor parameter, because the prober depends on this object.
   */
  useProber(prober: Prober): void {
    this.#prober = prober;
  }

  /** Adds this node to the table and broadcasts its alive message. */
  bootstrap(): void {
    const { self, table, nowMs, delegate } = this.#ctx;
    self.change(NodeState.alive, nowMs);
    this.#restate(1);
    table.add(self);
    this.#broadcastSelf(self);
    delegate.nodeJoined(self);
  }

  /**
   * Adds the given nodes to the member table as alive, without telling other members by gossip. Skips nodes
   * that are already known.
   */
  preload(nodes: readonly AliveRecord[]): void {
    const { table, nowMs, delegate } = this.#ctx;
    for (const aliveRecord of nodes) {
      if (table.get(aliveRecord.node) !== undefined || table.size >= MAX_NODES) continue;
      const node = this.#create(aliveRecord, nowMs);
      node.state = NodeState.alive;
      node.incarnation = aliveRecord.incarnation;
      delegate.nodeJoined(node);
    }
  }

  /**
   * Adds a node to the member table, initially in the state `dead` since `sinceMs`, so that the caller can
   * handle it like any node that becomes alive. Reuses the node's earlier record if Serf has kept it.
   */
  #create(aliveRecord: AliveRecord, sinceMs: number): Node {
    const { table, delegate } = this.#ctx;
    let node = table.find(aliveRecord.node);
    if (node === undefined) node = delegate.createNode(aliveRecord, sinceMs);
    else {
      node.aliveRecord = aliveRecord;
      node.change(NodeState.dead, sinceMs);
    }
    node.incarnation = 0;
    table.add(node);
    return node;
  }

  /** Sets and broadcasts this node's meta data. */
  updateSelf(meta: Uint8Array): void {
    const { self, delegate } = this.#ctx;
    this.#restate(Math.min(MAX_INCARNATION, self.incarnation + 1), meta);
    this.#broadcastSelf(self);
    delegate.nodeUpdated(self);
  }

  /** Sets and broadcasts this node's address. */
  moveSelf({ addr, port }: Endpoint): void {
    const { self, aliveCache } = this.#ctx;
    this.#former = [self.endpoint, ...this.#former].slice(0, FORMER_ADDRESSES);
    self.aliveRecord = aliveCache.of({ ...self.toAlive(), addr, port });
    this.updateSelf(self.meta);
  }

  /**
   * Updates the incarnation number and meta data in this node's own entry of the member list, without telling
   * the other members.
   */
  #restate(incarnation: number, meta = this.#ctx.self.meta): void {
    const { self, aliveCache } = this.#ctx;
    self.aliveRecord = aliveCache.of({ ...self.toAlive(), meta, incarnation });
    self.incarnation = incarnation;
  }

  /** Handles an alive message. `moved`: the node has been verified at the new address. */
  alive(aliveRecord: AliveRecord, options: { moved?: boolean } = {}): void {
    const { table, self, left, config, nowMs } = this.#ctx;
    let node = table.get(aliveRecord.node);
    // Fast path: most alive messages repeat what is already known.
    if (
      node !== undefined && node.aliveRecord === aliveRecord && node.incarnation >= aliveRecord.incarnation &&
      !options.moved
    ) {
      return this.#tellOfDeath(node);
    }
    if (aliveRecord.node === config.name && left) return;
    const { vsn } = aliveRecord;
    if (vsn.length > 0 && vsn.length !== 6) return;
    if (vsn.length >= 3 && (vsn[0] === 0 || vsn[1] === 0 || byteAt(vsn, 0) > byteAt(vsn, 1))) return;
    if (!this.#believes(aliveRecord.incarnation, { known: node?.incarnation ?? 0, own: true })) return;
    let updates = options.moved ?? false;
    if (node === undefined) {
      if (table.size >= MAX_NODES) return void this.#ctx.counters.limited++;
      if (aliveRecord.addr.length === 0) return;
      node = this.#create(aliveRecord, nowMs - config.gossipToTheDeadMs);
    } else if (!node.endpoint.equals(aliveRecord.addr, aliveRecord.port) && !updates) {
      updates = this.#mayMove(node);
      if (!updates) return this.#contested(node, aliveRecord);
    }
    if (node === self) {
      if (aliveRecord.incarnation < node.incarnation) return;
      if (
        aliveRecord.incarnation === node.incarnation && equalBytes(aliveRecord.meta, node.meta) &&
        equalBytes(vsn, node.vsn)
      ) return;
      return this.#refute(aliveRecord.incarnation);
    }
    if (!updates && aliveRecord.incarnation <= node.incarnation) return this.#tellOfDeath(node);
    this.#enter(node, aliveRecord);
  }

  /**
   * Tells a node that the local node considers it dead, so that it can refute that with a higher incarnation.
   * Called when gossip reports the node alive with an old incarnation. Such a node may have rejoined through
   * a member that had already forgotten the death, and would not hear of it otherwise, because the local node
   * no longer gossips to it.
   */
  #tellOfDeath(node: Node): void {
    const { config, nowMs } = this.#ctx;
    const isMerging = this.#passOn !== Infinity;
    if (node.state !== NodeState.dead || isMerging) return;
    if (nowMs - node.stateChangeMs <= config.gossipToTheDeadMs) return;
    const word = { incarnation: node.incarnation, node: node.name, from: config.name };
    this.#gossiper.send(node.endpoint, encodeSuspect(word), { piggyback: false });
  }

  #enter(node: Node, aliveRecord: AliveRecord): void {
    const { delegate, nowMs } = this.#ctx;
    node.suspicion?.cancel();
    node.suspicion = undefined;
    const wasGone = node.gone;
    const old = node.aliveRecord;
    const sameMeta = equalBytes(old.meta, aliveRecord.meta);
    const samePlace = old.endpoint.equals(aliveRecord.addr, aliveRecord.port);
    // If the new alive message has no protocol versions (`vsn`), keep the versions that are already known for
    // this node.
    const silent = aliveRecord.vsn.length === 0 && old.vsn.length > 0;
    if (!samePlace) node.formerIncarnation = Math.max(node.formerIncarnation, node.incarnation);
    node.aliveRecord = silent ? this.#withVsn(aliveRecord, old.vsn) : aliveRecord;
    node.incarnation = aliveRecord.incarnation;
    if (node.state !== NodeState.alive) node.change(NodeState.alive, nowMs);
    if (this.#passOn-- > 0) this.#gossiper.broadcast(node.aliveRecord.encoded, { subject: node });
    if (wasGone) {
      this.#changed();
      delegate.nodeJoined(node);
    } else if (!sameMeta || !samePlace) delegate.nodeUpdated(node);
  }

  #withVsn({ node, addr, port, meta, incarnation }: AliveRecord, vsn: Uint8Array): AliveRecord {
    return this.#ctx.aliveCache.of({ node, addr, port, meta, incarnation, vsn });
  }

  #believes(incarnation: number, options: { known: number; own: boolean }): boolean {
    if (isPlausible(incarnation, options)) return true;
    this.#ctx.counters.implausible++;
    return false;
  }

  /**
   * Reports whether a known node may come back with a different address without being pinged first. That is
   * so if it has left, or has been dead for long enough.
   */
  #mayMove(node: Node): boolean {
    const { config, nowMs, self } = this.#ctx;
    if (node === self) return false;
    if (node.state === NodeState.left) return true;
    return node.state === NodeState.dead && config.deadNodeReclaimMs !== undefined &&
      nowMs - node.stateChangeMs >= config.deadNodeReclaimMs;
  }

  /**
   * Handles an alive message that has a known name but a different address. With `verifyMoves`, pings both
   * addresses, and accepts the new address only if it responds and the old address does not.
   */
  #contested(node: Node, aliveRecord: AliveRecord): void {
    const { config, self, delegate, counters } = this.#ctx;
    const isOwnPast = node === self && aliveRecord.incarnation < self.incarnation &&
      this.#former.some((former) => former.equals(aliveRecord.addr, aliveRecord.port));
    // The alive message is an outdated one from this node itself, with one of its former addresses. Reject it
    // without the usual verifying ping: if the machine still has that address, this node would answer its own
    // ping and see a name conflict.
    if (isOwnPast) return this.#disown(aliveRecord);
    const conflict = () => {
      counters.conflicts++;
      delegate.nameConflict(node, aliveRecord);
    };
    if (!config.verifyMoves || this.#prober === undefined) return conflict();
    const known = node === self ? undefined : node.endpoint;
    this.#prober.checkClaim(known, aliveRecord, (answers, newest) => {
      if (node === self) {
        if (answers.claimed) conflict();
        else this.#disown(aliveRecord);
      } else if (answers.known) {
        if (answers.claimed) conflict();
      } else if (answers.claimed && node.index >= 0 && node.endpoint.equals(known!.addr, known!.port)) {
        this.alive(newest, { moved: true });
      }
    });
  }

  /**
   * Corrects peers that still have this node's former address, where no node responds any more. Broadcasts an alive message with a
   * higher incarnation, and a leave for the old address. Stock Serf agents need the leave, because they accept a new address only
   * after it. Hypercore nodes treat the leave as a suspicion.
   */
  #disown(old: AliveRecord): void {
    const { self } = this.#ctx;
    this.#refute(old.incarnation);
    const goodbye = { incarnation: old.incarnation, node: self.name, from: self.name };
    this.#gossiper.broadcast(encodeDead(goodbye), { subject: this.#goodbye });
  }

  suspect(message: Suspect): void {
    const { table, self } = this.#ctx;
    const node = table.get(message.node);
    if (node === undefined) return;
    if (message.incarnation < node.incarnation) return this.#outdated(node);
    if (!this.#believes(message.incarnation, { known: node.incarnation, own: false })) return;
    if (node === self && node.state === NodeState.alive) return this.#refute(message.incarnation);
    this.#doubt(node, message, encodeSuspect);
  }

  /**
   * Starts the suspicion of a node, or counts a confirmation if the node is already suspected. `word` is the received suspect or
   * dead message. It is forwarded unless it repeats known information.
   */
  #doubt(node: Node, word: Suspect, encode: (word: Suspect) => Uint8Array): void {
    const { nowMs, counters } = this.#ctx;
    if (node.suspicion !== undefined) {
      if (node.suspicion.confirm(word.from, nowMs)) {
        this.#gossiper.broadcast(encode(word), { subject: node });
      }
      return;
    }
    if (node.state !== NodeState.alive) return;
    counters.suspicions++;
    this.#gossiper.broadcast(encode(word), { subject: node });
    node.incarnation = word.incarnation;
    node.change(NodeState.suspect, nowMs);
    this.#beginSuspicion(node, word.from, MAX_FINAL_PROBES);
  }

  #beginSuspicion(node: Node, from: string, lastCalls: number): void {
    const { table, nowMs, config, timers } = this.#ctx;
    const stands = () => node.suspicion === suspicion && node.state === NodeState.suspect;
    const leadMs = config.lastCall
      ? Math.min(config.probeTimeoutMs, suspicionMinMs(config, table.size) / 2)
      : 0;
    const suspicion = new Suspicion({
      config,
      nodes: table.size,
      from,
      nowMs,
      timers,
      share: config.lastCall ? FINAL_PROBE_TIMEOUT_FACTOR : 1,
      confirmedShare: config.lastCall ? CONFIRMED_TIMEOUT_FACTOR : 1,
      leadMs,
      expire: () => {
        if (!stands()) return;
        const end = (answered: boolean) => {
          if (!stands()) return;
          if (answered) this.#beginSuspicion(node, from, lastCalls - 1);
          else this.dead({ incarnation: node.incarnation, node: node.name, from: config.name });
        };
        if (!config.lastCall || lastCalls === 0 || this.#prober === undefined) return end(false);
        this.#sendFinalProbe(node, { leadMs, stands, end });
      },
    });
    node.suspicion = suspicion;
  }

  /**
   * Sends the final probe to a suspected node. In a large cluster only a few nodes send it immediately and
   * the others wait, to avoid a burst of probes.
   */
  #sendFinalProbe(
    node: Node,
    options: { leadMs: number; stands: () => boolean; end: (answered: boolean) => void },
  ): void {
    const { table, random, timers, nowMs } = this.#ctx;
    const call = () => {
      if (options.stands()) this.#prober?.sendFinalProbe(node, options.leadMs, options.end);
    };
    if (random.float() * table.size <= IMMEDIATE_FINAL_PROBERS) call();
    else timers.set(nowMs + options.leadMs * (1 + random.float()), call);
  }

  /**
   * Handles a dead message: the node has failed or, if it sent the message about itself, has left. `onSent`
   * is called once enough nodes have been notified.
   *
   * A node that leaves normally announces that first with Serf's leave intent. Without that announcement, the
   * node is only suspected, because it may just have moved to another address. If the announcement was merely
   * delayed, the node counts as left once the dead message is received again.
   */
  dead(message: Dead, options: { onSent?: () => void } = {}): void {
    const { table, self, nowMs, delegate, left, counters, config } = this.#ctx;
    const node = table.get(message.node);
    if (node === undefined) return;
    if (message.incarnation < node.incarnation) return this.#outdated(node);
    if (!this.#believes(message.incarnation, { known: node.incarnation, own: false })) return;
    // Ignore another member's claim that `node` is dead if the claim dates from before `node` changed its
    // address.
    if (message.from !== config.name && message.incarnation <= node.formerIncarnation) return;
    const leaves = message.from === message.node;
    if (leaves && node !== self && config.verifyMoves && !delegate.isLeaving(node)) {
      return this.#doubt(node, message, encodeDead);
    }
    node.suspicion?.cancel();
    node.suspicion = undefined;
    if (node.gone) return;
    if (node === self && !left) return this.#refute(message.incarnation);
    if (!leaves) counters.deaths++;
    this.#gossiper.broadcast(encodeDead(message), { subject: node, onEnd: options.onSent });
    node.incarnation = message.incarnation;
    node.change(leaves ? NodeState.left : NodeState.dead, nowMs);
    this.#changed();
    delegate.nodeLeft(node);
  }

  /**
   * Merges the nodes of a push/pull. Forwards only the first {@linkcode MAX_FORWARDED_PER_MERGE} new alive messages by gossip; other nodes
   * receive the rest by push/pull. If this node was alone and has just joined a cluster, forwards none of them, because the other
   * members already know them.
   */
  merge(nodes: readonly PushPullNode[], options: { answered: boolean }): void {
    this.#passOn = options.answered && this.#isAlone() ? 0 : MAX_FORWARDED_PER_MERGE;
    for (const node of nodes) this.#mergeOne(node);
    this.#passOn = Infinity;
  }

  #isAlone(): boolean {
    const { table, self } = this.#ctx;
    return table.values().every((node) => node === self || node.gone);
  }

  /**
   * Merges one node of a push/pull. If the peer reports the node as dead, only suspects it, so that the node can refute the report.
   */
  #mergeOne(remote: PushPullNode): void {
    const { name } = this.#ctx.config;
    switch (remote.state) {
      case NodeState.alive:
        return this.alive(remote instanceof AliveRecord ? remote : this.#ctx.aliveCache.of(remote));
      case NodeState.left:
        return this.dead({ incarnation: remote.incarnation, node: remote.node, from: remote.node });
      case NodeState.dead:
      case NodeState.suspect:
        return this.suspect({ incarnation: remote.incarnation, node: remote.node, from: name });
    }
  }

  /**
   * Refutes a claim that this node is suspect or dead, by broadcasting an alive message with an incarnation
   * number higher than `accused`.
   */
  #refute(accused: number): void {
    const { self, awareness, counters } = this.#ctx;
    this.#restate(Math.min(MAX_INCARNATION, Math.max(self.incarnation, accused) + 1));
    counters.refutations++;
    awareness.apply(1);
    this.#broadcastSelf(this.#refutation);
  }

  /**
   * Handles a suspect or dead message whose incarnation is outdated. If the message is about the local node,
   * the sender has missed this node's refutation, so the refutation is broadcast again. Otherwise a node that
   * was briefly unable to send would be declared dead after it has recovered.
   */
  #outdated(node: Node): void {
    const { self, left } = this.#ctx;
    if (node === self && !left && this.#refutation.queued === undefined) {
      this.#broadcastSelf(this.#refutation);
    }
  }

  #broadcastSelf(subject: Subject): void {
    this.#gossiper.broadcast(this.#ctx.self.aliveRecord.encoded, { subject });
  }
}

/** Highest incarnation (version of a node's announcements) that the protocol can encode. */
const MAX_INCARNATION = 0xffff_ffff;
/**
 * Once a node's incarnation number is above this value, only small increases are accepted, so that a forged
 * message cannot exhaust the range of numbers.
 */
const HIGH_INCARNATION = 0xff00_0000;
/**
 * Once a node's incarnation number is above {@linkcode HIGH_INCARNATION}, the largest increase that is
 * accepted from a single message.
 */
const MAX_HIGH_INCARNATION_STEP = 64;
/**
 * Range of incarnation numbers above {@linkcode HIGH_INCARNATION} that only a node's own alive messages may
 * use. The node can then always refute a suspect or dead message that other nodes have accepted, because that
 * needs a higher incarnation.
 */
const REFUTATION_MARGIN = 0x1_0000;

/**
 * Reports whether a node's new incarnation is plausible. Rejects large increases near the maximum: a corrupt or forged message
 * could otherwise use up the range, and the node could no longer refute a suspicion. `known`: last accepted incarnation. `own`:
 * whether the node itself announced the new incarnation.
 */
function isPlausible(incarnation: number, options: { known: number; own: boolean }): boolean {
  return incarnation < HIGH_INCARNATION + (options.own ? REFUTATION_MARGIN : 0) ||
    incarnation <= options.known + MAX_HIGH_INCARNATION_STEP;
}
