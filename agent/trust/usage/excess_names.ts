import type { UsageDay, UsageGap } from "../../../proto/gen/hypercore/v1/usage_pb.ts";
import { scopeCovers } from "../../spec/scope_names.ts";
import { gapWithin } from "./gaps.ts";
import { OTHER_NAMES } from "./ledger.ts";
import { type NameOwners, patternsOf } from "./owners.ts";
import { DAY_MS, type UsageBody } from "./record.ts";
import { dayKey } from "./store.ts";
import type { Period } from "./totals.ts";

/**
 * Finds the days on which a node with too many names may have added the subject of a report to a wider sum, such
 * as "acme-shop" to "acme-*". The subject is a name, a pattern or a scope, or undefined for all names.
 */
export class ExcessNames {
  /** The subject and the wider sums, as `ReadUsageRequest.names`. */
  readonly namesToRead: string | undefined;
  readonly #subject: string | undefined;
  readonly #isInScope: boolean;
  /** The wider sum of each node and day, or null if the subject has its own record. */
  readonly #days = new Map<string, { day: UsageDay; sum: string } | null>();

  constructor(subject: string | undefined, owners: Pick<NameOwners, "patternOf">) {
    const parts = subject?.split(",") ?? [];
    // "acme-**" selects the record "acme-*", but not the names that begin with "acme-".
    const sums = parts.flatMap((part) => patternsOf(part).slice(1)).map((pattern) => `${pattern}*`);
    this.namesToRead = subject && [subject, ...sums, OTHER_NAMES].join();
    this.#subject = subject;
    this.#isInScope = parts.every((part) => owners.patternOf(part) !== undefined);
  }

  /** Notes a record that was read. Returns true for a wider sum, which does not belong in the report. */
  takes({ name }: UsageBody, day: UsageDay): boolean {
    if (this.#subject === undefined) return false;
    if (name === this.#subject && !name.endsWith("*")) this.#days.set(dayKey(day), null);
    if (scopeCovers(this.#subject, name)) return false;
    const isUnrelated = name === OTHER_NAMES && day.sumsByScope && this.#isInScope;
    if (!isUnrelated) this.#days.getOrInsert(dayKey(day), { day, sum: name });
    return true;
  }

  gaps(period: Period): UsageGap[] {
    return [...this.#days.values()].flatMap((found) => {
      if (found === null) return [];
      const { day: { nodeId, nodeName, dayMs }, sum } = found;
      const reason = `it had too many names on that day, and added some up as "${sum}"`;
      return gapWithin(period, { node: nodeName, nodeId, sinceMs: dayMs, untilMs: dayMs + DAY_MS, reason });
    });
  }
}
