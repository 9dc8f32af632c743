/**
 * The drivers of the two kinds of ingress elections. Each driver feeds inputs to a state machine in core/,
 * and performs the resulting effects.
 */

import { AbortScope, untilAborted } from "../../../runtime/lib/async.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import type { FloatingAddress } from "../../../runtime/network/floating/contract.ts";
import { AddressCore, type AddressEffect, type LanView } from "./core/address_core.ts";
import { CommandCore } from "./core/command_core.ts";
import type { ElectionInputs, ElectionState } from "./core/election.ts";
import { RENEW_MS, TICK_MS } from "./core/limits.ts";
import { runIngressCommand } from "./ingress_command.ts";

/** This node's part in electing the node that owns a floating address or runs the `--entry-command`. */
export interface Election {
  readonly standing: ElectionState;
  /** Evaluates the election, and performs the resulting effects. Calls must not overlap. Never throws. */
  tick(ballot: ElectionInputs): void | Promise<void>;
}

export interface AddressElectionOptions {
  address: string;
  lan: FloatingAddress;
  /** Reports whether the machines of a majority of the members respond right now. Never throws. */
  reachesMajority: () => Promise<boolean>;
  /**
   * Called when the floating address was added to or removed from this machine. Resolves once the published
   * ports are updated. Never throws.
   */
  onMoved: (isAssigned: boolean) => Promise<void>;
  log: Log;
}

/** Keeps a floating address assigned to this machine while this node is elected as the owner. */
export class AddressElection implements Election {
  readonly #options: AddressElectionOptions;
  readonly #core = new AddressCore();
  #link: LanView["link"];
  #locatedMs = performance.now();
  #isAssigned: boolean | undefined;

  constructor(options: AddressElectionOptions) {
    this.#options = options;
    this.#link = options.lan.locate();
  }

  get standing(): ElectionState {
    // Publishes this machine's MAC address even before the first tick. An earlier agent may have left the
    // floating address assigned here, and the other nodes would take an unknown MAC address for a machine
    // outside the cluster.
    return { ...this.#core.standing, mac: "mac" in this.#link ? this.#link.mac : undefined };
  }

  async tick(ballot: ElectionInputs): Promise<void> {
    const { address, lan, log } = this.#options;
    try {
      if (this.#isAssigned === undefined && (this.#isAssigned = await lan.isAssigned())) {
        this.#core.foundAssigned();
      }
      const nowMs = performance.now();
      if (nowMs - this.#locatedMs >= RENEW_MS) [this.#link, this.#locatedMs] = [lan.locate(), nowMs];
      for (const effect of this.#core.tick(nowMs, ballot, { link: this.#link, answers: lan.answers() })) {
        await this.#perform(effect);
      }
    } catch (error) {
      log.warn("cannot change a floating address", { address, reason: reasonOf(error) });
      this.#core.assignFailed(performance.now(), reasonOf(error));
    }
  }

  async #perform(effect: AddressEffect): Promise<void> {
    const { lan, reachesMajority } = this.#options;
    switch (effect.kind) {
      case "assign":
        await lan.assign(effect.lifetimeS);
        return this.#note(true);
      case "remove":
        await lan.remove();
        return this.#note(false);
      case "announce":
        return lan.announce();
      case "ask":
        return lan.ask(effect.mac);
      case "probe-router":
        return this.#core.routerProbed(lan.probeRouter());
      case "roll-call":
        return void reachesMajority().then((isReached) => isReached && this.#core.majorityAnswered());
    }
  }

  /**
   * Reports that this node has gained or lost the floating IP address. Waits briefly for the published ports
   * to be updated, so that they work by the time the address is announced to clients.
   */
  async #note(isAssigned: boolean): Promise<void> {
    if (isAssigned === this.#isAssigned) return;
    this.#isAssigned = isAssigned;
    using scope = new AbortScope([], { timeoutMs: TICK_MS });
    await untilAborted(this.#options.onMoved(isAssigned), scope.signal).catch(() => {});
  }
}

export interface CommandElectionOptions {
  program: string;
  nodeName: string;
  /** Returns the public addresses of the nodes that accept clients, with this node's addresses first. */
  addresses: () => readonly string[];
  /** Aborts the wait for `program` to exit. The program itself keeps running until it times out. */
  signal: AbortSignal;
}

/** Runs the operator's `--entry-command` program while this node is elected as the ingress owner. */
export class CommandElection implements Election {
  readonly #core = new CommandCore();

  constructor(private readonly options: CommandElectionOptions) {}

  get standing(): ElectionState {
    return this.#core.standing;
  }

  tick(ballot: ElectionInputs): void {
    const { program, nodeName, addresses, signal } = this.options;
    const call = this.#core.tick(performance.now(), ballot, addresses());
    if (call === undefined) return;
    const args = call.verb === "check" ? [call.verb] : [call.verb, nodeName, ...call.addresses];
    void runIngressCommand(program, { args, signal })
      .then((problem) => this.#core.ended(performance.now(), problem));
  }
}
