import { backoffMs } from "../../../runtime/lib/backoff.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { type Alert, AlertPlan } from "./alert_plan.ts";
import type { AlertRecords } from "./alert_records.ts";
import type { Assessment } from "../loss/list/finding_list.ts";
import { type Origin, payloadOf, post } from "./webhook.ts";

/** How often the node that sends alerts checks the cluster for problems, in milliseconds. */
export const CHECK_INTERVAL_MS = 5_000;
/** Upper bound of the exponential backoff after failed deliveries, in milliseconds. */
const LONGEST_BACKOFF_MS = 300_000;

export interface NotifierOptions {
  records: AlertRecords;
  isSender: () => boolean;
  assessment: () => Assessment;
  origin: () => Origin;
  /** Monotonic clock, in milliseconds. */
  steadyMs: () => number;
  signal: AbortSignal;
  log: Log;
}

/**
 * Calls the webhook while this node is responsible for sending alerts. Delivery is at least once, because an
 * alert is recorded only after the receiver has accepted it.
 */
export class Notifier {
  readonly #options: NotifierOptions;
  readonly #plan = new AlertPlan();
  #looking: Promise<void> | undefined;
  #backoff: { url: string; failures: number; untilMs: number } | undefined;
  /**
   * Alerts that were delivered but could not be recorded yet. Without this list, a full disk would cause them
   * to be resent at each check.
   */
  #unrecorded: readonly Alert[] = [];

  constructor(options: NotifierOptions) {
    this.#options = options;
  }

  /** Sends the alerts that are due. If a send is already in progress, waits for it instead. Logs failures. */
  look(): Promise<void> {
    const { signal, log } = this.#options;
    return this.#looking ??= this.#look().catch((error) => {
      if (!signal.aborted) log.warn("cannot report to the webhook", { reason: reasonOf(error) });
    }).finally(() => this.#looking = undefined);
  }

  async #look(): Promise<void> {
    const { records, isSender, assessment, origin, steadyMs, signal } = this.#options;
    await this.#record();
    const webhook = records.webhook();
    if (webhook === undefined || !isSender()) return this.#plan.reset();
    const { url, afterSeconds } = webhook;
    const nowMs = steadyMs();
    const alerts = this.#plan.due(assessment(), {
      reported: records.reported(),
      afterMs: afterSeconds * 1000,
      nowMs,
    });
    const backoff = this.#backoff?.url === url ? this.#backoff : undefined;
    if (alerts.length === 0 || nowMs < (backoff?.untilMs ?? 0)) return;
    try {
      await post(url, { payload: payloadOf(alerts, origin()), signal });
    } catch (error) {
      const failures = (backoff?.failures ?? 0) + 1;
      const delayMs = backoffMs(failures, { firstMs: CHECK_INTERVAL_MS, maxMs: LONGEST_BACKOFF_MS });
      this.#backoff = { url, failures, untilMs: nowMs + delayMs };
      if (!signal.aborted) await records.setProblem(reasonOf(error));
      throw error;
    }
    this.#backoff = undefined;
    this.#unrecorded = alerts;
    await this.#record();
    await records.setProblem("");
  }

  async #record(): Promise<void> {
    await this.#options.records.markReported(this.#unrecorded);
    this.#unrecorded = [];
  }
}
