import type { JoinIntent, LeaveIntent } from "../codec/serf_messages.ts";
import type { Node } from "../memberlist/node.ts";
import type { NodeTable } from "../memberlist/node_table.ts";
import { LamportClock } from "./lamport.ts";
import { Member, MemberStatus } from "./member.ts";
import type { MemberEvent } from "./events.ts";

/**
 * Maximum number of stored join and leave announcements (intents) about nodes that are not in the member list
 * yet. The oldest are dropped.
 */
export const MAX_INTENTS = 8_192;

interface Intent {
  /**
   * What gossip has announced about a node that is not a known member yet. `prune` is a forced leave that
   * also removes the member. When the node later becomes a member, a stored `leave` is applied to it, but a
   * stored `prune` is not.
   */
  type: "join" | "leave" | "prune";
  ltime: number;
  atMs: number;
}

export interface MembersOptions {
  selfName: string;
  /** Returns the node table, which keeps members after memberlist has removed them. */
  table(): NodeTable;
  emit(event: MemberEvent): void;
  /**
   * Broadcasts that this node has joined, with a higher Lamport time, to override another node's announcement
   * about this node.
   */
  contradict(): void;
  /** Calls `run` after a delay that gives a leaving member time to complete its leave. */
  later(run: () => void): void;
}

/** Serf's member list, updated by memberlist's events and by join and leave intents. */
export class Members {
  readonly clock = new LamportClock();
  /**
   * Whether this node is leaving the cluster. While this is false, the node refutes any gossip message that
   * says it is leaving.
   */
  leaving = false;
  #size = 0;
  readonly #failed = new Set<Member>();
  readonly #left = new Set<Member>();
  readonly #intents = new Map<string, Intent>();
  readonly #options: MembersOptions;

  constructor(options: MembersOptions) {
    this.#options = options;
  }

  get size(): number {
    return this.#size;
  }

  get failed(): ReadonlySet<Member> {
    return this.#failed;
  }

  get left(): ReadonlySet<Member> {
    return this.#left;
  }

  /** Number of members that have neither failed nor left. */
  get aliveCount(): number {
    return this.#size - this.#failed.size - this.#left.size;
  }

  get intents(): number {
    return this.#intents.size;
  }

  get(name: string): Member | undefined {
    const node = this.#options.table().find(name);
    return node instanceof Member && node.status !== MemberStatus.none ? node : undefined;
  }

  /** Yields all members, including failed ones and those that left. */
  *values(): Generator<Member> {
    for (const node of this.#options.table().all()) {
      if (node instanceof Member && node.status !== MemberStatus.none) yield node;
    }
  }

  /** Handles a node that memberlist reports as joined. */
  nodeJoined(node: Node): void {
    const member = node as Member;
    if (member.status === MemberStatus.none) {
      this.#size++;
      member.status = MemberStatus.alive;
      member.statusLTime = 0;
      const intent = this.#intents.get(node.name);
      if (intent !== undefined) {
        member.statusLTime = intent.ltime;
        if (intent.type === "leave") member.status = MemberStatus.leaving;
        this.#intents.delete(node.name);
      }
    } else {
      member.status = MemberStatus.alive;
      this.#failed.delete(member);
      this.#left.delete(member);
    }
    member.goneMs = 0;
    this.#emit("member-join", member);
  }

  /**
   * Handles a node that memberlist reports as dead or left. The node counts as failed unless it has announced
   * that it is leaving.
   */
  nodeLeft(node: Node, nowMs: number): void {
    const member = node as Member;
    if (member.status === MemberStatus.leaving) {
      member.status = MemberStatus.left;
      member.goneMs = nowMs;
      this.#left.add(member);
      this.#emit("member-leave", member);
    } else if (member.status === MemberStatus.alive) {
      member.status = MemberStatus.failed;
      member.goneMs = nowMs;
      this.#failed.add(member);
      this.#emit("member-failed", member);
    }
  }

  nodeUpdated(node: Node): void {
    const member = node as Member;
    if (member.status !== MemberStatus.none) this.#emit("member-update", member);
  }

  /**
   * Handles a join intent, the gossip message which announces that a member has joined the cluster. Returns
   * true if the message is new and must be forwarded.
   */
  joinIntent(intent: JoinIntent, nowMs: number): boolean {
    if (!this.clock.witness(intent.ltime)) return false;
    const member = this.get(intent.node);
    if (member === undefined) return this.#remember("join", intent, nowMs);
    if (intent.ltime <= member.statusLTime) return false;
    if (this.#concernsThisNode(intent)) {
      // A peer has a newer Lamport time for this node than the node itself, left over from an earlier join or
      // leave. Announce this node's join again, which supersedes that entry.
      this.#options.contradict();
      return false;
    }
    member.statusLTime = intent.ltime;
    if (member.status === MemberStatus.leaving) {
      member.status = MemberStatus.alive;
      // The member has rejoined while it was leaving. Emit an update, so that listeners which saw it as
      // leaving learn that it is alive again.
      this.#emit("member-update", member);
    }
    return true;
  }

  /**
   * Handles a leave intent, the gossip message which announces that a member is leaving the cluster. Returns
   * true if the message is new and must be forwarded.
   */
  leaveIntent(intent: LeaveIntent, nowMs: number): boolean {
    if (!this.clock.witness(intent.ltime)) return false;
    const member = this.get(intent.node);
    if (member === undefined) return this.#remember(intent.prune ? "prune" : "leave", intent, nowMs);
    // Accept a request to remove a member that has already left, even if the request's Lamport time is not
    // newer than the member's. Each exchange of full states (push/pull) increments the time of a member that
    // has left, so even a new request can look outdated.
    const prunesLeft = intent.prune && member.status === MemberStatus.left;
    if (intent.ltime <= member.statusLTime && !prunesLeft) return false;
    if (this.#concernsThisNode(intent)) {
      this.#options.contradict();
      return false;
    }
    member.statusLTime = intent.ltime;
    if (member.status === MemberStatus.alive) member.status = MemberStatus.leaving;
    else if (member.status === MemberStatus.failed) {
      member.status = MemberStatus.left;
      this.#failed.delete(member);
      this.#left.add(member);
      this.#emit("member-leave", member);
    }
    if (intent.prune) this.#eraseOnceGone(member);
    return true;
  }

  /** Records that this node has announced its own join, at the Lamport time `ltime`. */
  announced(ltime: number): void {
    this.clock.witness(ltime);
    const self = this.get(this.#options.selfName);
    if (self !== undefined) self.statusLTime = ltime;
  }

  /**
   * Reports whether a gossiped join or leave announcement is about this node, while this node is not leaving.
   * This node must then refute it.
   */
  #concernsThisNode({ node }: JoinIntent): boolean {
    return node === this.#options.selfName && !this.leaving;
  }

  /**
   * Erases a member from the list once memberlist has reported it as gone, unless the member comes back
   * first. Erasing it earlier would lose the member for good, because memberlist reports no join for a node
   * that it still considers alive.
   */
  #eraseOnceGone(member: Member): void {
    if (member.status === MemberStatus.leaving) this.#options.later(() => this.#eraseOnceGone(member));
    else if (member.status === MemberStatus.left) this.#erase(member);
  }

  #remember(type: Intent["type"], message: JoinIntent, nowMs: number): boolean {
    const known = this.#intents.get(message.node);
    if (known !== undefined && message.ltime <= known.ltime) return false;
    this.#intents.delete(message.node);
    this.#intents.set(message.node, { type, ltime: message.ltime, atMs: nowMs });
    if (this.#intents.size > MAX_INTENTS) {
      const [oldest] = this.#intents.keys();
      if (oldest !== undefined) this.#intents.delete(oldest);
    }
    return true;
  }

  /**
   * Removes expired announcements of joins and leaves. Also removes members that failed or left longer ago
   * than the respective timeout. Calls `forgotten` for each failed member that it removes.
   */
  reap(
    nowMs: number,
    options: {
      reconnectTimeoutMs: number;
      tombstoneTimeoutMs: number;
      intentTimeoutMs: number;
      forgotten(member: Member): void;
    },
  ): void {
    for (const member of this.#failed) {
      if (nowMs - member.goneMs <= options.reconnectTimeoutMs) continue;
      options.forgotten(member);
      this.#erase(member);
    }
    for (const member of this.#left) {
      if (nowMs - member.goneMs > options.tombstoneTimeoutMs) this.#erase(member);
    }
    for (const [name, intent] of this.#intents) {
      if (nowMs - intent.atMs > options.intentTimeoutMs) this.#intents.delete(name);
    }
  }

  #erase(member: Member): void {
    if (member.status === MemberStatus.none) return;
    this.#failed.delete(member);
    this.#left.delete(member);
    this.#size--;
    this.#emit("member-reap", member);
    member.status = MemberStatus.none;
    this.#options.table().erase(member);
  }

  #emit(kind: MemberEvent["kind"], member: Member): void {
    this.#options.emit({ kind, members: [member.snapshot()] });
  }
}
