import { Cron } from "croner";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { invalid } from "../../spec/invalid.ts";

/**
 * Pattern of a cron expression with five fields. The constructor also rejects `?`: it stands for the time of parsing, so the due
 * times would differ between nodes.
 */
const FIELDS = /^\S+( \S+){4}$/;
const ALIAS = /^@(hourly|daily|midnight|weekly|monthly|yearly|annually)$/;
const MAX_LENGTH = 256;

/** Due times of a cron expression in a time zone. */
export class CronTimes {
  readonly #cron: Cron;
  /**
   * The cached next due time of the cron expression, because {@linkcode next} takes about a millisecond to
   * calculate it.
   */
  #known: { afterMs: number; nextMs: number | undefined } | undefined;

  /** Throws `invalid` if the cron expression or the time zone is malformed. */
  constructor(readonly expression: string, readonly timeZone: string) {
    const text = expression.trim().replace(/\s+/g, " ");
    if (text.length > MAX_LENGTH || text.includes("?") || !(FIELDS.test(text) || ALIAS.test(text))) {
      throw invalid(
        "cron",
        expression,
        'it must have five fields, such as "0 3 * * *", or be @daily and similar',
      );
    }
    try {
      new Intl.DateTimeFormat("en", { timeZone });
    } catch {
      throw invalid("time_zone", timeZone, "it must be a name such as Europe/Berlin");
    }
    try {
      this.#cron = new Cron(text, { timezone: timeZone, mode: "5-part" });
    } catch (error) {
      throw invalid("cron", expression, reasonOf(error).replace(/^\w+: /, ""));
    }
  }

  /** Returns the first due time after `afterMs`, in milliseconds since the epoch; undefined if there is none. */
  next(afterMs: number): number | undefined {
    if (this.#known?.afterMs !== afterMs) {
      this.#known = { afterMs, nextMs: this.#cron.nextRun(new Date(afterMs))?.getTime() };
    }
    return this.#known.nextMs;
  }
}
