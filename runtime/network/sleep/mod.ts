/**
 * Holds connections that the kernel forwards to a sleeping workload. The firewall (`rules.ts`) puts the first
 * packet of each connection in a queue (`packet_queue.ts`), until the workload's gate (`gate.ts`) finds that
 * the workload is listening (`port_probe.ts`). The data of a connection never passes through the agent.
 * Connections to a temporarily unavailable service wait in the same queue (`switch_gates.ts`,
 * `switch_rules.ts`).
 */

import { Mutex } from "async-mutex";
import { reasonOf } from "../../lib/errors.ts";
import type { Log } from "../../lib/log.ts";
import { ipv6Of } from "../ipv6/addresses.ts";
import { type ForwardedActivity, Gate, passGates, type SleepGate } from "./gate.ts";
import { PacketQueue } from "./packet_queue.ts";
import { listeningPorts } from "./port_probe.ts";
import { SleepRules } from "./rules.ts";
import { SwitchGates, type Wait, type WaitSource } from "./switch_gates.ts";

export type { SleepGate } from "./gate.ts";

/**
 * Delay of firewall updates that are not urgent, so that they do not slow down the wake-up of a workload, in
 * milliseconds.
 */
const UPDATE_DELAY_MS = 100;

/**
 * Holds back connections to this node's sleeping workloads, with one gate per workload. The firewall rules
 * and the packet queue are created only when the first gate is needed.
 */
export class SleepGates {
  readonly #gates = new Map<string, Gate>();
  readonly #switches = new SwitchGates({
    probe: (address, ports) => listeningPorts(address, ports).catch(() => []),
    onOpened: () => this.#updateSoon(),
  });
  readonly #rules: SleepRules;
  readonly #log: Log;
  readonly #lock = new Mutex();
  #queue?: PacketQueue;
  #timer?: ReturnType<typeof setTimeout>;
  #isStarted = false;
  /**
   * Time since which the nft table has been recording the workloads' packets without interruption, in
   * milliseconds on the monotonic clock.
   */
  #sinceMs = 0;

  constructor(options: ConstructorParameters<typeof SleepRules>[0] & { log: Log }) {
    this.#rules = new SleepRules(options);
    this.#log = options.log;
  }

  /**
   * Creates a gate that can hold the connections to the workload at `address` while it sleeps. A connection
   * is held for at most `timeoutMs`.
   */
  open(address: string, { timeoutMs }: { timeoutMs: number }): SleepGate {
    const gate: Gate = new Gate(address, {
      timeoutMs,
      measure: () => this.#measure(address),
      probe: (ports, isIpv6) => listeningPorts(isIpv6 ? ipv6Of(address) : address, ports).catch(() => []),
      onOpened: () => this.#updateSoon(),
      onDisposed: () => {
        if (this.#gates.get(address) === gate) this.#gates.delete(address);
        this.#updateSoon();
      },
    });
    this.#gates.set(address, gate);
    this.#updateSoon();
    return gate;
  }

  /**
   * Updates which connections are held back because their service is temporarily unavailable. `waits`
   * describes these connections, and replaces the previous list from the same `source`. `redirect` is the
   * caller's change of where connections lead.
   *
   * New entries take effect before `redirect` runs, and obsolete ones are removed after it, so that no
   * connection slips through in between. Throws only what `redirect` throws. Connections that cannot be held
   * back are refused.
   */
  async setWaits(source: WaitSource, waits: readonly Wait[], redirect: () => Promise<void>): Promise<void> {
    if (this.#isStarted && waits.length > 0) {
      this.#switches.add(source, waits);
      await this.#tryUpdate();
    }
    await redirect().finally(() => this.#switches.retain(source, waits));
  }

  /**
   * Starts holding connections for sleeping workloads, and replaces the previous agent's firewall rules for
   * that. Call this once {@linkcode open} has been called for all sleeping workloads. After disposal, the
   * rules stay and drop the packets for sleeping workloads, so that clients keep retrying until the next
   * agent runs.
   */
  start(): AsyncDisposable {
    this.#isStarted = true;
    this.#sinceMs = performance.now();
    this.#updateSoon();
    return {
      [Symbol.asyncDispose]: async () => {
        await this.#tryUpdate();
        this.#isStarted = false;
        this.#switches[Symbol.dispose]();
        clearTimeout(this.#timer);
        for (const gate of this.#gates.values()) gate[Symbol.dispose]();
        await this.#lock.runExclusive(async () => await this.#queue?.[Symbol.asyncDispose]());
      },
    };
  }

  /**
   * Restores the firewall rules for sleeping containers if another program has removed them. Returns whether
   * any were missing. Throws `failed`.
   */
  async restore(): Promise<boolean> {
    await this.#tryUpdate();
    return await this.#lock.runExclusive(async () => {
      if (!this.#isStarted || this.#queue === undefined) return false;
      const wasDamaged = await this.#rules.restoreTable();
      if (wasDamaged) this.#sinceMs = performance.now();
      return await this.#rules.ensureQueueRules() || wasDamaged;
    });
  }

  async #measure(address: string): Promise<ForwardedActivity> {
    await this.#update();
    if (!this.#isStarted || this.#gates.size === 0) return { inUse: 0, idleMs: 0 };
    const { inUse, idleMs } = await this.#rules.activity(address);
    return { inUse, idleMs: Math.min(idleMs, performance.now() - this.#sinceMs) };
  }

  #updateSoon(): void {
    if (this.#isStarted) this.#timer ??= setTimeout(() => this.#tryUpdate(), UPDATE_DELAY_MS);
  }

  #tryUpdate(): Promise<void> {
    return this.#update().catch((error) => {
      this.#log.error(
        "cannot queue new connections to workloads that are asleep or temporarily unavailable",
        {
          error: reasonOf(error),
        },
      );
    });
  }

  #update(): Promise<void> {
    clearTimeout(this.#timer);
    this.#timer = undefined;
    return this.#lock.runExclusive(async () => {
      if (!this.#isStarted) return;
      const write = () => this.#rules.set([...this.#gates.values()], this.#switches.active());
      if (this.#queue === undefined && this.#gates.size + this.#switches.active().length > 0) {
        await this.#rules.ensureQueueRules();
        // Write the nft table before opening the packet queue, because the kernel drops all queued packets
        // when a table is replaced.
        await write();
        this.#queue = new PacketQueue(this.#rules.queue, (packet) => {
          const sleeping = packet.isTranslated && this.#gates.get(packet.address);
          passGates(packet, [...sleeping ? [sleeping] : [], ...this.#switches.gatesOf(packet)]);
        });
      }
      await write();
    });
  }
}
