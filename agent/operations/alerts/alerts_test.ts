import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { TroubleSchema, WebhookSchema } from "../../../proto/gen/hypercore/v1/alert_pb.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { memoryStore } from "../../cluster/records/testing.ts";
import { type Alert, AlertPlan, BATCH_MS, type Trouble } from "./alert_plan.ts";
import { AlertRecords } from "./alert_records.ts";
import { Notifier } from "./notifier.ts";
import { Receiver } from "./testing.ts";
import { type Finding, identityOf } from "../loss/core/finding.ts";
import type { Assessment } from "../loss/list/finding_list.ts";
import { MAX_ALERT_LINES, payloadOf } from "./webhook.ts";

const origin = { cluster: "example.com", node: "n1", headcount: { alive: 3, known: 3 } };

/** Returns an assessment in which the application shop has a status of findings, or is "well" or "undecided". */
function assessmentOf(status: string): Assessment {
  const line = { topic: "application", subject: "shop", text: "it is down", remedy: "mend it" };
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
    return receiver.messages.splice(0).map(({ text }) => text.split("\n")[1]);
  };
  assert.deepEqual(await pass("critical", "well", "critical", "well"), []);
  assert.deepEqual(await pass("warning", "warning", "warning"), [
    "WARNING application shop: it is down. Remedy: mend it",
  ]);
  assert.deepEqual(await pass("critical", "critical", "undecided", "undecided"), [
    "CRITICAL application shop: it is down. Remedy: mend it",
  ]);
  assert.deepEqual(await pass("warning", "warning", "critical", "critical"), []);
  receiver.status = 503;
  assert.deepEqual(await pass("well", "well"), []);
  assert.equal(records.problem(), "Cannot call the webhook: it answers with status 503");
  receiver.status = 200;
  assert.deepEqual(await pass("well", "well"), ["RESOLVED application shop"]);
  assert.equal(records.problem(), "");
});

Deno.test("the text of a message is bounded and has no markup", () => {
  const alert = { ...create(TroubleSchema), state: "firing" } as const;
  const many = Array.from(
    { length: MAX_ALERT_LINES + 2 },
    (_, at) => ({ ...alert, gist: `${at}`, text: `${at}<b>` }),
  );
  const { text, alerts } = payloadOf(many, origin);
  assert.match(text, /&lt;b&gt;\nand 2 more$/);
  assert.equal(alerts.length, MAX_ALERT_LINES + 2);
});

Deno.test("one cause is one line, and those that it hits later make few messages", () => {
  const plan = new AlertPlan(), reported = new Map<string, Trouble>();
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
  /** Returns the lines of the message that these troubles cause after some time. */
  const pass = (findings: Finding[], ms = 1) => {
    nowMs += ms;
    const due: Alert[] = plan.due({ findings, isOver: () => true }, {
      reported: [...reported.values()],
      afterMs: 0,
      nowMs,
    });
    for (const each of due) {
      if (each.state === "firing") reported.set(identityOf(each), each);
      else reported.delete(identityOf(each));
    }
    return due.length === 0 ? [] : payloadOf(due, origin).text.split("\n").slice(1);
  };
  const all = (names: string) => Array.from(names, (name) => late(name));
  assert.deepEqual(pass(all("abcd")), [
    "WARNING backup a, b, c and 1 more: each cannot be backed up: the target is full",
  ]);
  assert.deepEqual([pass(all("abcde")), pass(all("abcdefg"))], [[], []]);
  const other = late("x", "restic is missing");
  assert.match(pass([...all("abcdefg"), other]).join(), /^WARNING backup x: .*restic is missing$/);
  assert.match(pass([...all("abcdefg"), other], BATCH_MS).join(), /^WARNING backup e, f, g:[^,]*$/);
  assert.deepEqual([pass([...all("efg"), other]), pass(all("g"))], [[], ["RESOLVED backup x"]]);
  assert.deepEqual(pass(all("g"), BATCH_MS), ["RESOLVED backup a, b, c and 3 more"]);
  assert.deepEqual([pass([]), pass([], BATCH_MS)], [["RESOLVED backup g"], []]);
});
