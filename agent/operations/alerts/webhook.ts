import { AbortScope } from "../../../runtime/lib/async.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import { likeGroups, someOf } from "../../../runtime/lib/wording/repeats.ts";
import { type Headcount, isMajority } from "../../cluster/state/core/rank.ts";
import { type Alert, causeOf } from "./alert_plan.ts";
import { FAILURES } from "../loss/core/causes.ts";

const TIMEOUT_MS = 10_000;
/** Maximum number of lines in the text of a message, because chat services limit its length. The others are counted. */
export const MAX_ALERT_LINES = 8;
/** Maximum length of what a line says is wrong, and of its remedy. */
const PART_LENGTH = 300;

/** Body of a request. Chat services show `text`, and programs read the rest. */
export interface Payload {
  text: string;
  cluster: string;
  node: string;
  hasMajority: boolean;
  alerts: Omit<Alert, "gist" | "isProbed">[];
}

/** The sender of a message: the cluster's base URL, the node's name, and how many members it reaches. */
export interface Origin extends Pick<Payload, "cluster" | "node"> {
  headcount: Headcount;
}

/** Returns the message for some alerts; without any, a test message. */
export function payloadOf(alerts: readonly Alert[], { cluster, node, headcount }: Origin): Payload {
  const hasMajority = isMajority(headcount);
  const doubt = hasMajority
    ? ""
    : ` (as seen by ${node}, which reaches only ${headcount.alive} of ${headcount.known} nodes)`;
  // A node comes first, because it is the likely cause of the rest.
  const groups = likeGroups(
    alerts.toSorted((a, b) => Number(FAILURES.includes(b.topic)) - Number(FAILURES.includes(a.topic))),
    (each) => each.state === "resolved" ? each.topic : causeOf(each),
  );
  const lines = groups.slice(0, MAX_ALERT_LINES).map(lineOf);
  if (groups.length > lines.length) lines.push(`and ${groups.slice(lines.length).flat().length} more`);
  if (alerts.length === 0) lines.push("Failures and recoveries will be reported here.");
  // The output of a health check must not become markup of Slack, such as a mention.
  const text = [`Hypercore ${cluster}${doubt}`, ...lines].join("\n")
    .replaceAll("&", "&amp;").replaceAll("<", "&lt;").replaceAll(">", "&gt;");
  const sent = alerts.map(({ state, topic, subject, aspect, status, text, remedy, cause }) => ({
    state,
    topic,
    subject,
    aspect,
    status,
    text,
    remedy,
    cause,
  }));
  return { text, cluster, node, hasMajority, alerts: sent };
}

function lineOf(like: readonly Alert[]): string {
  const [{ state, status, topic, subject, aspect, text, gist, remedy, cause }] = like;
  const isOne = like.length === 1;
  const who = `${topic} ${someOf(like.map(({ subject }) => subject))}`;
  const cut = (part: string) => part.slice(0, PART_LENGTH).toWellFormed();
  if (state === "resolved") return `RESOLVED ${who}${isOne && aspect !== "" ? ` (was: ${cut(text)})` : ""}`;
  // An effect ends with its cause, and so needs no remedy of its own.
  const advice = remedy === "" || cause !== ""
    ? ""
    : `. Remedy${isOne ? "" : ` for ${subject}`}: ${cut(remedy)}`;
  return `${status.toUpperCase()} ${who}: ${cut(isOne ? text : gist.replace(/^it /, "each "))}${advice}`;
}

/** Sends a message. Throws `precondition` unless the answer is 2xx. Errors have no cause, which would contain the secret URL. */
export async function post(
  url: string,
  { payload, signal }: { payload: Payload; signal: AbortSignal },
): Promise<void> {
  using deadline = new AbortScope([signal], { timeoutMs: TIMEOUT_MS, ignoresStalls: true });
  const failure = (reason: string) => new RuntimeError("precondition", `Cannot call the webhook: ${reason}`);
  const response = await fetch(url, {
    method: "POST",
    headers: { "content-type": "application/json", "user-agent": "hypercore" },
    body: JSON.stringify(payload),
    redirect: "manual",
    signal: deadline.signal,
  }).catch(() => {
    signal.throwIfAborted();
    throw failure(
      deadline.signal.aborted
        ? `it does not answer ${payload.node} within ${TIMEOUT_MS / 1000} s`
        : `${payload.node} cannot connect to it; check its name, port and certificate`,
    );
  });
  await response.body?.cancel();
  if (!response.ok) throw failure(`it answers with status ${response.status}`);
}
