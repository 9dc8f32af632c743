import type { Log } from "../lib/log.ts";
import { repeat } from "../lib/repeat.ts";
import { type LinkEvent, LinkEvents } from "./link_events.ts";
import { type RuleEvent, RuleEvents } from "./rule_events.ts";

/** Interval for reading the kernel's change events, in milliseconds. */
const POLL_MS = 500;
/**
 * Maximum backoff between two repairs of the containers' veth interfaces, in milliseconds. It is short
 * because a network manager may damage one interface after another, and each needs a prompt repair.
 */
const MAX_LINK_PAUSE_MS = 1_500;
/** Maximum number of restored objects that one log line names. */
const MAX_LOGGED = 10;
/**
 * Matches the names of chains that contain the rules of a single container. {@linkcode HostWatch} ignores changes of these chains,
 * because the agent itself changes them with every container.
 */
const CONTAINER_CHAIN = /^(egress|ingress)_/;

export interface HostWatchOptions {
  /** Name of the agent's nft table. */
  table: string;
  /** Reports whether one of the agent's other nft tables should not exist, so that its removal needs no check. */
  isUnused: (table: Pick<RuleEvent, "family" | "table">) => boolean;
  /** Restores missing firewall rules and IP forwarding; returns whether any rule was missing. */
  ensure: () => Promise<boolean>;
  /**
   * Restores the containers' network interfaces, addresses and routes. Returns the names of those that were
   * damaged.
   */
  restoreLinks: () => Promise<string[]>;
  /** Reports whether a network event may have damaged the containers' interfaces, addresses or routes. */
  harmsLinks: (event: LinkEvent) => boolean;
  /**
   * Returns whether containers have IPv6. While they do not, `ensure` is called whenever the machine gets a
   * route to the IPv6 internet, so that it can enable IPv6 for them.
   */
  hasIpv6: () => boolean;
  /** Called at each periodic check of the host's network, unless the previous call is still running. */
  poll: () => Promise<void>;
  log: Log;
}

/**
 * Watches the containers' firewall rules, their links and IP forwarding until disposal. If another program removes or changes them,
 * restores them within seconds. Rules and links have separate backoffs, so that a conflict over one does not delay the other.
 */
export class HostWatch implements AsyncDisposable {
  readonly #options: HostWatchOptions;
  readonly #ruleEvents: RuleEvents | undefined;
  readonly #linkEvents: LinkEvents | undefined;
  /**
   * A second netlink subscription, used only to notice changes of IP forwarding. `#linkEvents` cannot serve
   * that purpose too, because reading an event consumes it.
   */
  readonly #forwardingEvents: LinkEvents | undefined;
  readonly #rules: CheckSchedule;
  readonly #links: CheckSchedule;
  readonly #ticks: Disposable;
  readonly #running = new Map<CheckSchedule | undefined, Promise<void>>();

  constructor(options: HostWatchOptions) {
    this.#options = options;
    try {
      this.#linkEvents = new LinkEvents();
      this.#forwardingEvents = new LinkEvents();
      this.#ruleEvents = new RuleEvents();
    } catch (error) {
      options.log.warn("cannot watch the container network for changes, polling instead", {
        error: String(error),
      });
    }
    const nowMs = performance.now();
    this.#rules = new CheckSchedule(nowMs, this.#ruleEvents ? IDLE_CHECK_MS : BLIND_CHECK_MS);
    this.#links = new CheckSchedule(nowMs, this.#linkEvents ? Infinity : BLIND_CHECK_MS, MAX_LINK_PAUSE_MS);
    // Check the containers' network interfaces and routes at once, because they may have been damaged while
    // no agent was running.
    this.#links.changed(nowMs);
    this.#ticks = repeat(() => {
      this.#start(this.#rules, () => this.#pollRules());
      this.#start(this.#links, () => this.#pollLinks());
      this.#start(undefined, options.poll);
    }, { everyMs: POLL_MS });
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#ticks[Symbol.dispose]();
    await Promise.all(this.#running.values());
    this.#ruleEvents?.[Symbol.dispose]();
    this.#linkEvents?.[Symbol.dispose]();
    this.#forwardingEvents?.[Symbol.dispose]();
  }

  /**
   * Starts `poll`, which checks and restores a part of the containers' network. Does nothing if the previous
   * check for the same schedule is still running.
   */
  #start(schedule: CheckSchedule | undefined, poll: () => Promise<void>): void {
    if (this.#running.has(schedule)) return;
    const polled = poll().catch((error) => {
      this.#options.log.warn("cannot restore the network of containers", { error: String(error) });
      schedule?.checked(performance.now(), "failed");
    });
    this.#running.set(schedule, polled.finally(() => this.#running.delete(schedule)));
  }

  async #pollRules(): Promise<void> {
    const { ensure, hasIpv6, isUnused, log, table } = this.#options;
    if (this.#ruleEvents?.changed((event) => matters(event, table) && !isUnused(event))) {
      this.#rules.changed(performance.now());
    }
    if (
      this.#forwardingEvents?.changed(({ kind }) => kind === "forwarding" || kind === "ipv6" && !hasIpv6())
    ) {
      this.#rules.changed(performance.now());
    }
    if (!this.#rules.isDue(performance.now())) return;
    const restored = await ensure();
    this.#rules.checked(performance.now(), restored ? "restored" : "intact");
    if (restored) log.warn("restored firewall rules of containers that another program had removed");
  }

  async #pollLinks(): Promise<void> {
    const { restoreLinks, harmsLinks, log } = this.#options;
    if (this.#linkEvents?.changed(harmsLinks)) this.#links.changed(performance.now());
    if (!this.#links.isDue(performance.now())) return;
    const restored = await restoreLinks();
    this.#links.checked(performance.now(), restored.length > 0 ? "restored" : "intact");
    if (restored.length === 0) return;
    log.warn("restored interfaces, addresses or routes of containers that another program had changed", {
      count: restored.length,
      of: restored.slice(0, MAX_LOGGED),
    });
  }
}

/**
 * Reports whether a change affects the firewall rules that all containers share. These are in the agent's nft table, whose name is
 * `own`, and in the iptables and ip6tables chains PREROUTING, FORWARD, INPUT, OUTPUT and POSTROUTING.
 */
function matters({ kind, family, table, chain }: RuleEvent, own: string): boolean {
  if (family !== "inet" && !table.startsWith(own)) {
    if (table === "mangle") {
      return kind === "table-removed" ||
        (kind === "rule-removed" && ["PREROUTING", "OUTPUT", "POSTROUTING"].includes(chain!));
    }
    return table === "filter" &&
      (kind === "table-removed" || ["FORWARD", "INPUT", "OUTPUT"].includes(chain!));
  }
  // For the agent's other tables, only a removal matters, because the agent itself keeps changing their
  // rules.
  if (table.startsWith(`${own}_`)) return kind === "table-removed";
  return table === own && !CONTAINER_CHAIN.test(chain ?? "");
}

/** Interval for checking the firewall rules while the kernel reports no change, in milliseconds. */
export const IDLE_CHECK_MS = 60_000;
/**
 * Interval for checking the firewall rules if the kernel's change events are not available, in milliseconds.
 */
export const BLIND_CHECK_MS = 1_500;
/**
 * Initial backoff between two restorations of the firewall rules, in milliseconds. The backoff doubles if the restored rules
 * disappear again within {@linkcode CONFLICT_PAUSES} times its current value.
 */
export const FIRST_PAUSE_MS = 500;
/**
 * Maximum backoff between two restorations of the firewall rules, in milliseconds. It is reached if another program keeps removing
 * them.
 */
export const MAX_PAUSE_MS = 30_000;
const CONFLICT_PAUSES = 4;

/**
 * Schedules checks of the host's firewall rules or links: soon after each change, otherwise at an interval. If another program keeps
 * removing them, uses exponential backoff.
 */
export class CheckSchedule {
  #dueMs: number;
  #restoredMs = -Infinity;
  #pauseMs = 0;

  /**
   * `conflictPauseMs` is the maximum backoff between checks, in milliseconds, while another program keeps
   * removing the firewall rules that the agent restores.
   */
  constructor(nowMs: number, readonly intervalMs: number, readonly conflictPauseMs = MAX_PAUSE_MS) {
    this.#dueMs = nowMs + intervalMs;
  }

  /**
   * Schedules an early check of the host's network configuration. Call it when a program has changed the
   * firewall rules.
   */
  changed(nowMs: number): void {
    this.#dueMs = Math.min(this.#dueMs, Math.max(nowMs, this.#restoredMs + this.#pauseMs));
  }

  /** Reports whether it is time to check the host's network configuration. */
  isDue(nowMs: number): boolean {
    return nowMs >= this.#dueMs;
  }

  /** Records the result of a check of the host's network configuration, and schedules the next check. */
  checked(nowMs: number, outcome: "intact" | "restored" | "failed"): void {
    this.#dueMs = nowMs + this.intervalMs;
    if (outcome === "intact") return;
    const isConflict = nowMs - this.#restoredMs < this.#pauseMs * CONFLICT_PAUSES;
    const maxMs = outcome === "failed" ? MAX_PAUSE_MS : this.conflictPauseMs;
    this.#pauseMs = isConflict ? Math.min(maxMs, this.#pauseMs * 2) : FIRST_PAUSE_MS;
    this.#restoredMs = nowMs;
    this.#dueMs = nowMs + (outcome === "failed" ? this.#pauseMs : Math.max(this.intervalMs, this.#pauseMs));
  }
}
