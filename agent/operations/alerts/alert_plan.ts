import type { Trouble as ProblemMessage } from "../../../proto/gen/hypercore/v1/alert_pb.ts";
import { withoutSubject, withoutVolumes } from "../../../runtime/lib/wording/repeats.ts";
import { type Finding, identityOf } from "../loss/core/finding.ts";
import type { Assessment } from "../loss/list/finding_list.ts";

/** Longest time for which an alert that brings no news waits for others like it, milliseconds. */
export const BATCH_MS = 600_000;
/** Topics of the troubles that one cause starts or ends one by one, as backups fall due and copies catch up. */
const BATCHED = ["copies", "backup"];

/** A finding as the webhook reports it. */
export type Problem = Omit<ProblemMessage, "$typeName">;

/** The beginning, worsening or end of a trouble. */
export interface Alert extends Problem {
  state: "firing" | "resolved";
}

/** Decides which differences between the findings and those that were reported have lasted long enough for an alert. */
export class AlertPlan {
  #sinceMs = new Map<string, number>();

  /** Returns the alerts that are due, again and again until `reported` reflects them. `nowMs` is monotonic. */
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
    const lasting = alerts.filter((alert) => ageOf(alert) >= afterMs);
    const likeTold = Map.groupBy(reported, causeOf);
    // A new cause is reported at once, and so is its end for the last subject.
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

  /** Forgets what was seen, because this node does not look for a while. */
  reset(): void {
    this.#sinceMs.clear();
  }
}

/** Returns a text that is the same for like troubles of different subjects. */
export function causeOf({ topic, status, gist }: Problem): string {
  return `${topic} ${status} ${gist}`;
}

function problemOf(finding: Finding): Problem {
  const { topic, subject, aspect = "", status, text, cause = "", summary, commands = [] } = finding;
  // A firewall's rules are not for a chat.
  const remedy = commands.length > 0
    ? `run "hypercore check", which prints the commands that fix this`
    : finding.remedy;
  const gist = withoutVolumes(withoutSubject(summary?.text ?? text, subject));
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
