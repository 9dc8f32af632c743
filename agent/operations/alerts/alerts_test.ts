import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { TroubleSchema, WebhookSchema } from "../../../proto/gen/hypercore/v1/alert_pb.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { memoryStore } from "../../cluster/records/testing.ts";
import { type Alert, AlertPlan, BATCH_MS, type Problem } from "./alert_plan.ts";
import { AlertRecords } from "./alert_records.ts";
import { Notifier } from "./notifier.ts";
import { Receiver } from "./testing.ts";
import { type Finding, identityOf } from "../check/core/finding.ts";
import type { Assessment } from "../check/list/finding_list.ts";
import { MAX_ALERT_LINES, MAX_TEXT_LENGTH, type Payload, payloadOf, post } from "./webhook.ts";
import { BACKUP_GRACE_MS, lateBackups } from "../check/core/backup_findings.ts";
import { Scene } from "../check/core/testing.ts";

const answers = {
  running: { state: "down", text: "shop/db is down." },
  data: { state: "intact", text: "No data was lost." },
  backup: { state: "current", text: "The last backup is 9 minutes old." },
} as const;
const origin = { cluster: "example.com", node: "n1", headcount: { alive: 3, known: 3 }, answers };

function alertLines(text: string): string[] {
  return text.split("\n\n")[1].split("\n").slice(0, -1);
}

/** Returns an assessment in which the application shop has a status of findings, or is "well" or "undecided". */
function assessmentOf(status: string): Assessment {
  const line = { topic: "application" as const, subject: "shop", text: "it is down", remedy: "mend it" };
  const findings: Finding[] = status === "warning" || status === "critical" ? [{ ...line, status }] : [];
  return { findings, isOver: () => status === "well" };
}

Deno.test("only lasting changes are reported, until the receiver accepts them", async () => {
  await using receiver = new Receiver();
  const store = await memoryStore(), records = new AlertRecords(store);
  await records.setWebhook(create(WebhookSchema, { url: receiver.url, afterSeconds: 30 }));
  assert.ok(store.get("webhook/settings")!.isSealed);
  let nowMs = 0, status = "";
  const notifier = new Notifier({
    records,
    isSender: () => true,
    assessment: () => assessmentOf(status),
    origin: () => origin,
    steadyMs: () => nowMs,
    signal: new AbortController().signal,
    log: silentLog,
  });
  const pass = async (...statuses: string[]) => {
    for (status of statuses) {
      nowMs += 30_000;
      await notifier.look();
    }
    return receiver.messages.splice(0).flatMap(({ text }) => alertLines(text));
  };
  assert.deepEqual(await pass("critical", "well", "critical", "well"), []);
  assert.deepEqual(await pass("warning", "warning", "warning"), [
    "WARNING: application shop is down. Fix: mend it",
  ]);
  assert.deepEqual(await pass("critical", "critical", "undecided", "undecided"), [
    "CRITICAL: application shop is down. Fix: mend it",
  ]);
  assert.deepEqual(await pass("warning", "warning", "critical", "critical"), []);
  receiver.status = 503;
  assert.deepEqual(await pass("well", "well"), []);
  assert.equal(records.problem(), "Cannot call the webhook: the server responds with status 503");
  receiver.status = 200;
  assert.deepEqual(await pass("well", "well"), ["RESOLVED application shop"]);
  assert.equal(records.problem(), "");
});

Deno.test("a message begins with the three answers, and lists effects below their cause", () => {
  const alert = (topic: Finding["topic"], subject: string, more: Partial<Alert>): Alert => ({
    ...create(TroubleSchema, { topic, subject, status: "critical", text: "it is down", gist: "it is down" }),
    state: "firing",
    ...more,
  });
  const { text } = payloadOf([
    alert("application", "blog", { remedy: "read its log", gist: "other" }),
    alert("application", "shop", { remedy: "wait", cause: "unreachable n2" }),
    alert("unreachable", "n2", { remedy: "start n2" }),
  ], origin);
  assert.deepEqual(text.split("\n"), [
    "Hypercore example.com",
    "```",
    "shop/db is down.",
    "No data was lost.",
    "The last backup is 9 minutes old.",
    "",
    "CRITICAL: node n2 is down. Fix: start n2",
    "  - application shop is down",
    "CRITICAL: application blog is down. Fix: read its log",
    "```",
  ]);
});

Deno.test("the text of a message is bounded and has no markup", () => {
  const alert = { ...create(TroubleSchema), state: "firing" } as const;
  const many = Array.from(
    { length: MAX_ALERT_LINES + 2 },
    (_, at) => ({ ...alert, gist: `${at}`, text: `${at}<b>` }),
  );
  const { text, alerts } = payloadOf(many, origin);
  assert.match(text, /&lt;b&gt;\nand 2 more\n```$/);
  assert.equal(alerts.length, MAX_ALERT_LINES + 2);
});

/** Returns the message in which a text appears wherever an alert can quote a workload. */
function quoting(text: string, state: Alert["state"] = "firing"): Payload {
  const problem = { subject: "shop", aspect: "web", text, gist: text, remedy: text };
  const running = { ...answers.running, text };
  return payloadOf([{ ...create(TroubleSchema, problem), state }], {
    ...origin,
    answers: { ...answers, running },
  });
}

Deno.test("no field of a message has a check's output or a workload's command", () => {
  const texts = [
    "it is unhealthy: exit code 1: hunter2",
    'Cannot exec "app -p hunter2" in "0a1b": executable file not found',
  ];
  for (const text of texts) {
    for (const state of ["firing", "resolved"] as const) {
      const sent = JSON.stringify(quoting(text, state));
      assert.match(sent, /exit code 1|executable file not found/);
      assert.doesNotMatch(sent, /hunter2/);
    }
  }
});

Deno.test("a tenant's text mentions nobody, and stays on its line in the code block", () => {
  const given = "@everyone @\u200bhere <@1> <users/all> ```\n# *a* shop_data app@sha256:0";
  const { text, alerts } = quoting(given);
  assert.equal(text.split("\n").length, quoting("plain").text.split("\n").length);
  assert.match(text, /^Hypercore example\.com\n```\n[^`]*\n```$/);
  assert.doesNotMatch(text, /@(?!sha256:)|</);
  assert.match(text, /\*a\* shop_data app@sha256:0/);
  assert.equal(alerts[0].text, given);
});

Deno.test("a long message loses its remedies before its alerts, and always fits", () => {
  const alerts = (count: number, text: string): Alert[] =>
    Array.from({ length: count }, (_, at) => ({
      ...create(TroubleSchema, { subject: `app${at}`, gist: `${at}`, text, remedy: "mend ".repeat(40) }),
      state: "firing",
    }));
  const { text } = payloadOf(alerts(6, "down ".repeat(40)), origin);
  assert.match(text, /app5[^]*run "hypercore check"\.\n```$/);
  assert.doesNotMatch(text, /mend/);
  for (const long of ["x", "&", "a<", "\u{1F4A5}"].map((each) => each.repeat(3_000))) {
    const running = { ...answers.running, text: long };
    const data = { ...answers.data, text: long };
    const backup = { ...answers.backup, text: long };
    const loud = { ...origin, cluster: long, answers: { running, data, backup } };
    for (const count of [0, 1, 3, 100]) {
      const { text } = payloadOf(alerts(count, long), loud);
      assert.ok(text.length <= MAX_TEXT_LENGTH && text.isWellFormed(), `${count} alerts: ${text.length}`);
      assert.doesNotMatch(text, /<|&(?!amp;|lt;)/);
      assert.equal(text.includes("app0"), count > 0);
    }
  }
});

Deno.test("a receiver that rejects unknown fields gets the text alone", async () => {
  await using receiver = new Receiver();
  receiver.rejects = (body) => Object.keys(body).length > 1 ? 400 : undefined;
  const payload = payloadOf([], origin);
  await post(receiver.url, { payload, signal: new AbortController().signal });
  assert.deepEqual(receiver.messages, [{ text: payload.text }]);
});

Deno.test("an alert that the receiver always rejects holds back no other alert", async () => {
  await using receiver = new Receiver();
  receiver.rejects = ({ text }) => text.includes("bad") ? 403 : undefined;
  const records = new AlertRecords(await memoryStore());
  await records.setWebhook(create(WebhookSchema, { url: receiver.url }));
  const subjects = ["bad", "a", "b"];
  const [finding] = assessmentOf("critical").findings;
  let nowMs = 0;
  const notifier = new Notifier({
    records,
    isSender: () => true,
    assessment: () => ({
      findings: subjects.map((subject) => ({ ...finding, subject })),
      isOver: () => true,
    }),
    origin: () => origin,
    steadyMs: () => nowMs,
    signal: new AbortController().signal,
    log: silentLog,
  });
  const pass = async (looks: number, ms: number) => {
    for (let look = 0; look < looks; look++) {
      nowMs += ms;
      await notifier.look();
    }
    return receiver.messages.splice(0).flatMap(({ alerts }) => alerts.map(({ subject }) => subject));
  };
  assert.deepEqual(await pass(30, 5_000), ["a", "b"]);
  subjects.push("later");
  assert.deepEqual(await pass(1, 1), ["later"]);
  assert.match(records.problem(), /status 403/);
  receiver.rejects = () => undefined;
  assert.deepEqual([await pass(1, 300_000), records.problem()], [["bad"], ""]);
});

Deno.test("one cause is one line, and those that it hits later make few messages", () => {
  const plan = new AlertPlan(), reported = new Map<string, Problem>();
  let nowMs = 0;
  const late = (subject: string, problem = "the target is full"): Finding => ({
    topic: "backup",
    subject,
    status: "warning",
    remedy: "",
    summary: { text: `it cannot be backed up: ${problem}`, remedy: "" },
    text:
      `its newest backup is ${nowMs}s old, and one is due every 1h: Cannot back up volume "${subject}_data": ${problem}`,
  });
  /** Returns the lines of the message that these problems cause after some time. */
  const pass = (findings: Finding[], ms = 1) => {
    nowMs += ms;
    const due: Alert[] = plan.due(
      { findings, isOver: () => true },
      { reported: [...reported.values()], afterMs: 0, nowMs },
    );
    for (const each of due) {
      if (each.state === "firing") reported.set(identityOf(each), each);
      else reported.delete(identityOf(each));
    }
    return due.length === 0 ? [] : alertLines(payloadOf(due, origin).text);
  };
  const all = (names: string) => Array.from(names, (name) => late(name));
  assert.deepEqual(pass(all("abcd")), [
    "WARNING: each of a, b, c and 1 more cannot be backed up: the target is full",
  ]);
  assert.deepEqual([pass(all("abcde")), pass(all("abcdefg"))], [[], []]);
  const other = late("x", "restic is missing");
  assert.match(pass([...all("abcdefg"), other]).join(), /^WARNING: "x": .*restic is missing$/);
  assert.match(pass([...all("abcdefg"), other], BATCH_MS).join(), /^WARNING: each of e, f, g [^,]*$/);
  assert.deepEqual([pass([...all("efg"), other]), pass(all("g"))], [[], ["RESOLVED backup x"]]);
  assert.deepEqual(pass(all("g"), BATCH_MS), ["RESOLVED backup a, b, c and 3 more"]);
  assert.deepEqual([pass([]), pass([], BATCH_MS)], [["RESOLVED backup g"], []]);
});

Deno.test("a backup that fails during a reboot sends no alert, unless it keeps failing or is overdue", () => {
  const scene = new Scene(3);
  const { state } = scene.run("shop/db.1", { backup: {} }, { volumes: [scene.volume("shop")] });
  state.backupProblem = 'its backups are on "n2", which cannot be reached';
  /** Returns how many alerts are due after the backup has been failing for `failingMs`. */
  const alertsAfter = (failingMs: number, { ageMs }: { ageMs: number }) => {
    const plan = new AlertPlan();
    state.backupAtMs = BigInt(scene.nowMs - ageMs);
    const assessment = { findings: lateBackups(scene), isOver: () => true };
    assert.equal(assessment.findings.length, 1, "check reports the failure at once");
    plan.due(assessment, { reported: [], afterMs: 60_000, nowMs: 0 });
    return plan.due(assessment, { reported: [], afterMs: 60_000, nowMs: failingMs }).length;
  };
  assert.equal(alertsAfter(BACKUP_GRACE_MS - 1, { ageMs: 60_000 }), 0);
  assert.equal(alertsAfter(BACKUP_GRACE_MS, { ageMs: 60_000 }), 1);
  assert.equal(alertsAfter(60_000, { ageMs: 3_600_000 }), 1);
});
