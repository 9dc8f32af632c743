import { create } from "@bufbuild/protobuf";
import { FindingSchema } from "../../../proto/gen/hypercore/v1/loss_pb.ts";
import { AbortScope } from "../../../runtime/lib/async.ts";
import { cannot, RuntimeError } from "../../../runtime/lib/errors.ts";
import { groupSimilar, someOf } from "../../../runtime/lib/wording/repeats.ts";
import { type Headcount, isMajority } from "../../cluster/core/rank.ts";
import { redactMessage } from "../../spec/redaction.ts";
import { type Alert, causeOf } from "./alert_plan.ts";
import type { Answers } from "../check/core/answers.ts";
import { FAILURES } from "../check/core/causes.ts";
import { statementOf } from "../check/list/sentences.ts";

const TIMEOUT_MS = 10_000;
/**
 * Maximum number of alerts that are listed in the text of one message, because chat services limit a
 * message's length. The message gives only the number of any further alerts.
 */
export const MAX_ALERT_LINES = 8;
/** Maximum length of the problem description, and of the remedy, in one line of a message, in characters. */
const PART_LENGTH = 300;
/** Maximum length of a message's text, in characters. Discord rejects a longer text. */
export const MAX_TEXT_LENGTH = 2_000;
/**
 * Maximum length of an alert's line after escaping, in characters. One such line always fits below the four
 * lines of the summary, which have at most {@linkcode PART_LENGTH} each.
 */
const LINE_LENGTH = 700;
/** Statuses with which a receiver rejects the fields or the size of a request's body. */
const BAD_BODY: readonly number[] = [400, 413, 422];
/** Statuses with which a receiver says that it accepts no message at the moment. */
const BUSY: readonly number[] = [408, 429, 502, 503, 504];

/** Thrown if the receiver has rejected a message, and may well accept another one. */
export class RejectedMessageError extends RuntimeError {}

/** Body of a webhook request. Chat services show `text`, and programs read the other fields. */
export interface Payload {
  text: string;
  cluster: string;
  node: string;
  hasMajority: boolean;
  alerts: Omit<Alert, "gist" | "isProbed">[];
}

/**
 * Context about the sender of a message: the cluster's base URL, the node's name, how many members the node
 * can reach, and its summary of the cluster's health.
 */
export interface Origin extends Pick<Payload, "cluster" | "node"> {
  headcount: Headcount;
  answers: Pick<Answers, "running" | "data" | "backup">;
}

/** Returns the webhook message for a list of alerts. Returns a test message if the list is empty. */
export function payloadOf(given: readonly Alert[], { cluster, node, headcount, answers }: Origin): Payload {
  const alerts = given.map(({ text, gist, remedy, ...alert }) => ({
    ...alert,
    text: redactMessage(text),
    gist: redactMessage(gist),
    remedy: redactMessage(remedy),
  }));
  const hasMajority = isMajority(headcount);
  const doubt = hasMajority
    ? ""
    : ` (as seen by ${node}, which reaches only ${headcount.alive} of ${headcount.known} nodes)`;
  // Sort node failures first, because they are the likely cause of the other alerts.
  const groups = groupSimilar(
    alerts.toSorted((a, b) => Number(FAILURES.includes(b.topic)) - Number(FAILURES.includes(a.topic))),
    (each) => each.state === "resolved" ? each.topic : causeOf(each),
  );
  const summary = [
    `Hypercore ${cluster}${doubt}`,
    answers.running.text,
    answers.data.text,
    answers.backup.text,
  ];
  const text = textOf(
    summary.map((line) => escaped(redactMessage(line), PART_LENGTH)),
    withEffectsBelow(groups),
  );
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

/**
 * Similar alerts that share one line of the webhook's message. `isEffect` is set if an earlier line reports
 * the cause of these alerts.
 */
interface Line {
  like: readonly Alert[];
  isEffect: boolean;
}

/** Orders the lines so that a firing alert appears below its cause, if the cause is in the same message. */
function withEffectsBelow(groups: readonly (readonly Alert[])[]): Line[] {
  const roots = new Map<string, readonly Alert[]>(
    groups.flatMap((like) =>
      like.filter(({ state, cause }) => state === "firing" && cause === "" && like[0].cause === "")
        .map(({ topic, subject }) => [`${topic} ${subject}`, like] as const)
    ),
  );
  const byRoot = Map.groupBy(
    groups,
    ([{ state, cause }]) => state === "firing" ? roots.get(cause) : undefined,
  );
  return (byRoot.get(undefined) ?? []).flatMap((root) =>
    [root, ...byRoot.get(root) ?? []].map((like) => ({ like, isEffect: like !== root }))
  );
}

/** Returns a message's text. If the text would be too long, omits the remedies first, and then the last lines. */
function textOf([title, ...summary]: readonly string[], lines: readonly Line[]): string {
  // Slack, Google Chat and Discord format nothing in a code block, so names and commands stay as they are.
  const message = (body: readonly string[]) => [title, "```", ...summary, "", ...body, "```"].join("\n");
  if (lines.length === 0) return message(["Failures and recoveries will be reported here."]);
  const render = (count: number, { hasRemedies }: { hasRemedies: boolean }) => {
    const omitted = lines.slice(count).flatMap(({ like }) => like).length;
    return message([
      ...lines.slice(0, count).map((line) => escaped(lineOf(line, { hasRemedies }), LINE_LENGTH)),
      ...omitted > 0 ? [`and ${omitted} more`] : [],
      ...hasRemedies ? [] : ['For details and remedies, run "hypercore check".'],
    ]);
  };
  let text = render(MAX_ALERT_LINES, { hasRemedies: true });
  for (let count = MAX_ALERT_LINES; text.length > MAX_TEXT_LENGTH && count > 0; count--) {
    text = render(count, { hasRemedies: false });
  }
  return text;
}

/**
 * Escapes a line, so that a tenant's text cannot leave its line or the code block, or mention anybody. Then cuts
 * the line to `length` characters. Slack and Google Chat mention with `<…>`. Discord also does with `@everyone`,
 * and documents no way to prevent that for messages in Slack's form, so `@` is kept only in image digests.
 */
function escaped(line: string, length: number): string {
  return line.replace(/[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu, " ").replaceAll("`", "'").replace(
    /@(?!sha256:)/g,
    "\uFF20",
  )
    .replaceAll("&", "&amp;").replaceAll("<", "&lt;").replaceAll(">", "&gt;")
    .slice(0, length).replace(/&[a-z]*$/, "").toWellFormed();
}

function lineOf({ like, isEffect }: Line, { hasRemedies }: { hasRemedies: boolean }): string {
  const [{ state, status, topic, subject, aspect, text, remedy, cause }] = like;
  const isOne = like.length === 1;
  if (state === "resolved") {
    const who = `${topic} ${someOf(like.map(({ subject }) => subject))}`;
    return `RESOLVED ${who}${isOne && aspect !== "" ? ` (was: ${cut(text)})` : ""}`;
  }
  const findings = like.map(({ subject, text, gist }) =>
    create(FindingSchema, { topic, subject, text: cut(text), summary: { text: cut(gist) } })
  );
  // Omit the remedy of an alert that is caused by another problem, because fixing the cause resolves it.
  const advice = !hasRemedies || remedy === "" || cause !== ""
    ? ""
    : `. Fix${isOne ? "" : ` for ${subject}`}: ${cut(remedy)}`;
  return `${isEffect ? "  -" : `${status.toUpperCase()}:`} ${statementOf(findings).text}${advice}`;
}

function cut(part: string): string {
  return part.slice(0, PART_LENGTH).toWellFormed();
}

/**
 * Sends a message to the webhook. If the receiver rejects the body, sends only its `text`, because Google Chat
 * accepts no other fields. Throws `precondition` unless the response status is 2xx; see also {@linkcode
 * RejectedMessageError}. The thrown errors have no `cause`, because it would contain the secret URL.
 */
export async function post(
  url: string,
  { payload, signal }: { payload: Payload; signal: AbortSignal },
): Promise<void> {
  const { text, node } = payload;
  let status = await statusOf(url, { body: payload, node, signal });
  if (BAD_BODY.includes(status)) status = await statusOf(url, { body: { text }, node, signal });
  if (status >= 200 && status < 300) return;
  const Failure = BUSY.includes(status) ? RuntimeError : RejectedMessageError;
  throw new Failure("precondition", `the server responds with status ${status}`, {
    action: "call the webhook",
  });
}

/** Posts JSON, and returns the response's status. `node` is this node's name, for errors. */
async function statusOf(
  url: string,
  { body, node, signal }: { body: Partial<Payload>; node: string; signal: AbortSignal },
): Promise<number> {
  using deadline = new AbortScope([signal], { timeoutMs: TIMEOUT_MS, ignoresStalls: true });
  const failure = (reason: string) => cannot("call the webhook", "precondition", reason);
  const response = await fetch(url, {
    method: "POST",
    headers: { "content-type": "application/json", "user-agent": "hypercore" },
    body: JSON.stringify(body),
    redirect: "manual",
    signal: deadline.signal,
  }).catch(() => {
    signal.throwIfAborted();
    throw failure(
      deadline.signal.aborted
        ? `the server does not respond to node ${node} within ${TIMEOUT_MS / 1000} s`
        : `node ${node} cannot connect to the server; check the host name and port in the URL, and the server's certificate`,
    );
  });
  await response.body?.cancel();
  return response.status;
}
