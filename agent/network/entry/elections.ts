/** The drivers of the two kinds of elections: each feeds its core, and performs what that decides. */

import { AbortScope, untilAborted } from "../../../runtime/lib/async.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import type { FloatingAddress } from "../../../runtime/network/floating/contract.ts";
import { AddressCore, type AddressEffect, type LanView } from "./core/address_core.ts";
import { CommandCore } from "./core/command_core.ts";
import type { Ballot, Standing } from "./core/election.ts";
import { RENEW_MS, TICK_MS } from "./core/limits.ts";
import { runEntryCommand } from "./entry_command.ts";

/** This node's part in one election. */
export interface Election {
  readonly standing: Standing;
  /** Evaluates the election, and acts. Calls must not overlap. Never throws. */
  tick(ballot: Ballot): void | Promise<void>;
}

export interface AddressElectionOptions {
  address: string;
  lan: FloatingAddress;
  /** Reports whether the machines of a majority of the members answer now. Never throws. */
  reachesMajority: () => Promise<boolean>;
  /** Called when the machine has got or lost the address. Resolves when the ports follow that. Never throws. */
  onMoved: (isAssigned: boolean) => Promise<void>;
  log: Log;
}

/** Holds a floating address while this node is elected for it. */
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

  get standing(): Standing {
    // The MAC address is known from the start, so that the others do not take what an earlier agent has left for a stranger's.
    return { ...this.#core.standing, mac: "mac" in this.#link ? this.#link.mac : undefined };
  }

  async tick(ballot: Ballot): Promise<void> {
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

  /** Gives the ports a moment, so that they are ready when the announcement brings clients. */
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
  /** Returns the public addresses of the nodes that take clients, those of this node first. */
  addresses: () => readonly string[];
  /** Ends the waiting for a call. The call itself goes on until its timeout. */
  signal: AbortSignal;
}

/** Runs the operator's program while this node is elected for that. */
export class CommandElection implements Election {
  readonly #core = new CommandCore();

  constructor(private readonly options: CommandElectionOptions) {}

  get standing(): Standing {
    return this.#core.standing;
  }

  tick(ballot: Ballot): void {
    const { program, nodeName, addresses, signal } = this.options;
    const call = this.#core.tick(performance.now(), ballot, addresses());
    if (call === undefined) return;
    const args = call.verb === "check" ? [call.verb] : [call.verb, nodeName, ...call.addresses];
    void runEntryCommand(program, { args, signal })
      .then((problem) => this.#core.ended(performance.now(), problem));
  }
}
