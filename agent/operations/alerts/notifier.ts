import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { type Alert, AlertPlan } from "./alert_plan.ts";
import type { AlertRecords } from "./alert_records.ts";
import type { Assessment } from "../check/list/finding_list.ts";
import { Outbox } from "./outbox.ts";
import { type Origin, payloadOf, post, RejectedMessageError } from "./webhook.ts";

/** How often the node that sends alerts checks the cluster for problems, in milliseconds. */
export const CHECK_INTERVAL_MS = 5_000;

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
  #receiver: { url: string; outbox: Outbox } | undefined;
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
    const due = this.#plan.due(assessment(), {
      reported: records.reported(),
      afterMs: afterSeconds * 1000,
      nowMs,
    });
    if (this.#receiver?.url !== url) this.#receiver = { url, outbox: new Outbox() };
    const { outbox } = this.#receiver;
    const alerts = outbox.next(due, nowMs);
    if (alerts.length === 0) return;
    try {
      await post(url, { payload: payloadOf(alerts, origin()), signal });
    } catch (error) {
      if (error instanceof RejectedMessageError) outbox.noteRejected(alerts, nowMs);
      else outbox.noteUnavailable(nowMs);
      if (!signal.aborted) await records.setProblem(reasonOf(error));
      throw error;
    }
    outbox.noteDelivered(alerts);
    this.#unrecorded = alerts;
    await this.#record();
    if (!outbox.hasRejected) await records.setProblem("");
  }

  async #record(): Promise<void> {
    await this.#options.records.markReported(this.#unrecorded);
    this.#unrecorded = [];
  }
}
