import { encodeLeave, type LeaveIntent } from "../codec/serf_messages.ts";
import type { Memberlist } from "../memberlist/memberlist.ts";
import { asUser, type Broadcasts } from "./broadcasts.ts";
import type { SerfConfig } from "./config.ts";
import type { Members } from "./members.ts";

/** Leaves the cluster gracefully, or marks a failed member as left. Each step has a timeout. */
export class Leaver {
  readonly #config: SerfConfig;
  readonly #memberlist: Memberlist;
  readonly #members: Members;
  readonly #broadcasts: Broadcasts;

  constructor(
    options: { config: SerfConfig; memberlist: Memberlist; members: Members; broadcasts: Broadcasts },
  ) {
    this.#config = options.config;
    this.#memberlist = options.memberlist;
    this.#members = options.members;
    this.#broadcasts = options.broadcasts;
  }

  /**
   * Leaves the cluster in three steps:
   *
   * - Broadcast a leave intent, so that other members do not report a failure.
   * - Broadcast memberlist's dead message.
   * - Wait while the dead message spreads.
   */
  leave(done: () => void): void {
    const { timers } = this.#memberlist;
    this.force({ node: this.#memberlist.self.name, prune: false }, () => {
      this.#onceWithin(this.#spreadMs(), (next) => this.#memberlist.leave(next), () => {
        timers.set(this.#memberlist.nowMs + this.#config.leavePropagateDelayMs, done);
      });
    });
  }

  /**
   * Broadcasts on behalf of a member that it is leaving. `done` is called after the last transmission of that
   * message, or at a timeout.
   */
  force(options: { node: string; prune: boolean }, done: () => void): void {
    const intent: LeaveIntent = { ...options, ltime: this.#members.clock.tick() };
    this.#members.leaveIntent(intent, this.#memberlist.nowMs);
    if (this.#members.aliveCount <= 1 && this.#memberlist.pick(1).length === 0) return done();
    this.#onceWithin(
      this.#spreadMs(),
      (next) => this.#broadcasts.intent(asUser(encodeLeave(intent)), next),
      done,
    );
  }

  /**
   * Returns how long to wait for the announcement that this node is leaving to spread, in milliseconds. The
   * time is shorter if gossip sends new broadcasts immediately (`eager`).
   */
  #spreadMs(): number {
    const { eager, probeTimeoutMs } = this.#memberlist.config;
    const { broadcastTimeoutMs } = this.#config;
    return eager ? Math.min(broadcastTimeoutMs, 2 * probeTimeoutMs) : broadcastTimeoutMs;
  }

  /** Calls `begin`, then calls `done` exactly once: when `begin` calls `next`, or after `timeoutMs`. */
  #onceWithin(timeoutMs: number, begin: (next: () => void) => void, done: () => void): void {
    let over = false;
    const finish = () => {
      if (over) return;
      over = true;
      timer.cancel();
      done();
    };
    const timer = this.#memberlist.timers.set(this.#memberlist.nowMs + timeoutMs, finish);
    begin(finish);
  }
}
