import type { Trouble as ProblemMessage } from "../../../proto/gen/hypercore/v1/alert_pb.ts";
import { quotedNames, withoutSubject, withoutVolumes } from "../../../runtime/lib/wording/repeats.ts";
import { isNamedAfter } from "../../../runtime/volumes/names.ts";
import { type Finding, identityOf } from "../check/core/finding.ts";
import type { Assessment } from "../check/list/finding_list.ts";

/**
 * Maximum time that an alert with an already reported cause is held back to be batched with similar alerts,
 * in milliseconds.
 */
export const BATCH_MS = 600_000;
/**
 * Topics whose alerts are batched. A single cause, such as a dead node, makes these problems start or resolve
 * one after another over minutes, as backups become due and volume copies resync.
 */
const BATCHED = ["copies", "backup"];

/** A result of the health check, in the form in which the webhook reports it. */
export type Problem = Omit<ProblemMessage, "$typeName">;

/** An alert that a problem has started, has worsened or is resolved. */
export interface Alert extends Problem {
  state: "firing" | "resolved";
}

/**
 * Compares the current results of the health check with the problems that were already reported, and decides
 * which differences have lasted long enough for an alert.
 */
export class AlertPlan {
  #sinceMs = new Map<string, number>();

  /**
   * Returns the alerts that must be sent to the webhook now. Each call returns the same alerts again until
   * `reported` includes them. `nowMs` is monotonic.
   */
  due(
    { findings, isOver }: Assessment,
    { reported, afterMs, nowMs }: { reported: readonly Problem[]; afterMs: number; nowMs: number },
  ): Alert[] {
    const current = Map.groupBy(findings, identityOf);
    const told = new Map(reported.map((each) => [identityOf(each), each]));
    const alerts: Alert[] = [];
    for (const [key, [worst]] of current) {
      const isKnown = [worst.status, "critical"].includes(told.get(key)?.status ?? "");
      if (!isKnown) alerts.push({ ...problemOf(worst), state: "firing" });
    }
    for (const [key, problem] of told) {
      if (!current.has(key) && isOver(problem)) alerts.push({ ...problem, state: "resolved" });
    }
    const changeOf = (alert: Alert) =>
      `${identityOf(alert)} ${told.get(identityOf(alert))?.status} ${alert.state}`;
    this.#sinceMs = new Map(
      alerts.map(changeOf).map((change) => [change, this.#sinceMs.get(change) ?? nowMs]),
    );
    const ageOf = (alert: Alert) => nowMs - this.#sinceMs.get(changeOf(alert))!;
    const graceOf = (alert: Alert) => current.get(identityOf(alert))?.[0].graceMs ?? 0;
    const lasting = alerts.filter((alert) => ageOf(alert) >= Math.max(afterMs, graceOf(alert)));
    const likeTold = Map.groupBy(reported, causeOf);
    // Find the alerts to hold back for batching. A new problem is held back only if a similar problem was
    // already reported for another subject. A recovery is held back only if other subjects still have that
    // problem.
    const held = Map.groupBy(lasting, (alert) => `${alert.state} ${causeOf(alert)}`).values().filter(
      (like) => {
        const [first] = like;
        const { length } = likeTold.get(causeOf(first)) ?? [];
        return BATCHED.includes(first.topic) && first.aspect === "" &&
          length > (first.state === "firing" ? 0 : like.length) &&
          like.every((alert) => ageOf(alert) < afterMs + BATCH_MS);
      },
    );
    const waiting = new Set(held.flatMap((like) => like));
    return lasting.filter((alert) => !waiting.has(alert));
  }

  /**
   * Resets the timers that delay the alerts about new and resolved problems. Called when this node stops
   * checking for problems for a while.
   */
  reset(): void {
    this.#sinceMs.clear();
  }
}

/** Returns a grouping key that is the same for similar problems with different subjects. */
export function causeOf({ topic, status, gist }: Problem): string {
  return `${topic} ${status} ${gist}`;
}

function problemOf(finding: Finding): Problem {
  const { topic, subject, aspect = "", status, text, cause = "", summary, commands = [] } = finding;
  // Do not send the repair commands, such as firewall rules, because they do not belong in a chat.
  const remedy = commands.length > 0
    ? `run "hypercore check", which prints the commands that fix this`
    : finding.remedy;
  const volumes = quotedNames(text).filter((name) => isNamedAfter(subject.split("/")[0], name));
  const gist = withoutVolumes(withoutSubject(summary?.text ?? text, subject), volumes);
  return {
    topic,
    subject,
    aspect,
    status,
    text,
    remedy,
    cause,
    gist,
    isProbed: finding.probedAtMs !== undefined,
  };
}
