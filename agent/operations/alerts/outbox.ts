import { backoffMs } from "../../../runtime/lib/backoff.ts";
import { identityOf } from "../check/core/finding.ts";
import type { Alert } from "./alert_plan.ts";

/** Delay before a failed message is sent again. */
const RETRY = { firstMs: 10_000, maxMs: 300_000 };

/** Consecutive failures, and the monotonic time of the next attempt in milliseconds. */
interface Retry {
  failures: number;
  atMs: number;
}

const AT_ONCE: Retry = { failures: 0, atMs: 0 };

/**
 * Chooses the alerts for the next message to one receiver. A receiver may reject a message for good because of
 * one alert in it. So new alerts never wait for rejected ones, and a rejected message is halved until that alert
 * is alone. No alert is dropped while it is due.
 */
export class Outbox {
  /** Keys of the alerts of rejected messages, in the order of their next attempts. */
  #rejected: string[] = [];
  /** Maximum number of rejected alerts in the next message. */
  #batchSize = Infinity;
  #afterRejection = AT_ONCE;
  #afterOutage = AT_ONCE;

  get hasRejected(): boolean {
    return this.#rejected.length > 0;
  }

  /** Returns the due alerts that are to be sent now. */
  next(due: readonly Alert[], nowMs: number): Alert[] {
    const byKey = new Map(due.map((alert) => [keyOf(alert), alert]));
    this.#rejected = this.#rejected.filter((key) => byKey.has(key));
    if (nowMs < this.#afterOutage.atMs) return [];
    const rejected = new Set(this.#rejected);
    const fresh = due.filter((alert) => !rejected.has(keyOf(alert)));
    if (fresh.length > 0 || nowMs < this.#afterRejection.atMs) return fresh;
    return this.#rejected.slice(0, this.#batchSize).map((key) => byKey.get(key)!);
  }

  noteDelivered(alerts: readonly Alert[]): void {
    const others = this.#without(alerts);
    if (others.length < this.#rejected.length) {
      this.#batchSize = Infinity;
      this.#afterRejection = AT_ONCE;
    }
    this.#rejected = others;
    this.#afterOutage = AT_ONCE;
  }

  noteRejected(alerts: readonly Alert[], nowMs: number): void {
    const others = this.#without(alerts);
    const isRepeated = others.length < this.#rejected.length;
    const keys = alerts.map(keyOf);
    this.#rejected = keys.length === 1 ? [...others, ...keys] : [...keys, ...others];
    this.#batchSize = Math.ceil(keys.length / 2);
    this.#afterRejection = after(isRepeated ? this.#afterRejection : AT_ONCE, nowMs);
    this.#afterOutage = AT_ONCE;
  }

  /** Delays all alerts, because the receiver is unreachable or busy. */
  noteUnavailable(nowMs: number): void {
    this.#afterOutage = after(this.#afterOutage, nowMs);
  }

  #without(alerts: readonly Alert[]): string[] {
    const keys = new Set(alerts.map(keyOf));
    return this.#rejected.filter((key) => !keys.has(key));
  }
}

function after({ failures }: Retry, nowMs: number): Retry {
  return { failures: failures + 1, atMs: nowMs + backoffMs(failures, RETRY) };
}

function keyOf(alert: Alert): string {
  return `${identityOf(alert)} ${alert.status} ${alert.state}`;
}
