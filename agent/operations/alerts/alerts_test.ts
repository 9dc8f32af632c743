import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { WebhookSchema } from "../../../proto/gen/hypercore/v1/alert_pb.ts";
import { AppStateSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { divergedName, nameWithTime } from "../../../runtime/volumes/names.ts";
import { memoryStore } from "../../cluster/records/testing.ts";
import { type Alert, AlertPlan, BATCH_MS } from "./alert_plan.ts";
import { AlertRecords } from "./alert_records.ts";
import { Notifier } from "./notifier.ts";
import { Receiver } from "./testing.ts";
import { assess, keyOf, type Trouble } from "./troubles.ts";
import { MAX_ALERT_LINES, payloadOf } from "./webhook.ts";

const origin = { cluster: "example.com", node: "n1", headcount: { alive: 3, known: 3 } };

/** Assesses a node with the application shop, and with a database that is backed up every minute. */
function assessmentOf({ status = "running", problem = "", life = "live", backupAgeMs = 0, volume = "data" }) {
  const request = { backup: { everySeconds: 60 } };
  const state = { sourceRequest: request, backupAtMs: 1n, backupProblem: "" };
  return assess({
    nowMs: 1 + backupAgeMs,
    nodes: new Map([["a", { name: "n2", life }]]),
    volumes: [{ register: { name: volume } }],
    workloads: [{ name: "db", nodeId: "a", request, state, volumes: [{ register: { name: "data" } }] }],
  } as never, [create(AppStateSchema, { name: "shop", status, problem })]);
}

Deno.test("applications, rollouts, nodes and late backups are troubles", () => {
  const keys = (state: object) => assessmentOf(state).troubles.map(keyOf);
  assert.deepEqual(keys({}), []);
  assert.deepEqual(keys({ status: "down", problem: "no image" }), ["application shop", "rollout shop"]);
  assert.deepEqual(keys({ life: "unreachable" }), ["node n2"]);
  assert.deepEqual(keys({ life: "revoked" }), []);
  assert.deepEqual(keys({ backupAgeMs: 121_000 }), ["backup db"]);
  assert.deepEqual([...assessmentOf({ life: "unreachable" }).undecided], ["backup db"]);
});

Deno.test("a diverged copy is a trouble that names the way out", () => {
  const [{ text }] = assessmentOf({ volume: divergedName("data", 0) }).troubles;
  assert.match(text, /copy of volume "data".*"hypercore volume remove data-diverged-19700101-000000"/);
  assert.deepEqual(assessmentOf({ volume: nameWithTime("data", 0) }).troubles, []);
});

Deno.test("only lasting changes are reported, until the receiver accepts them", async () => {
  await using receiver = new Receiver();
  const store = await memoryStore(), records = new AlertRecords(store);
  await records.setWebhook(create(WebhookSchema, { url: receiver.url, afterSeconds: 30 }));
  assert.ok(store.get("webhook/settings")!.isSealed);
  let nowMs = 0, status = "";
  const notifier = new Notifier({
    records,
    isSender: () => true,
    assessment: () => assessmentOf({ status }),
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
  assert.deepEqual(await pass("down", "running", "down", "running"), []);
  assert.deepEqual(await pass("degraded", "degraded", "degraded"), ["DEGRADED application shop: "]);
  assert.deepEqual(await pass("down", "down", "rolling out", "rolling out"), ["DOWN application shop: "]);
  receiver.status = 503;
  assert.deepEqual(await pass("running", "running"), []);
  assert.equal(records.problem(), "Cannot call the webhook: it answers with status 503");
  receiver.status = 200;
  assert.deepEqual(await pass("running", "running"), ["RESOLVED application shop"]);
  assert.equal(records.problem(), "");
});

Deno.test("the text of a message is bounded and has no markup", () => {
  const alert = { state: "firing", kind: "node", subject: "n", status: "left" } as const;
  const many = Array.from({ length: MAX_ALERT_LINES + 2 }, (_, at) => ({ ...alert, text: `${at}<b>` }));
  const { text, alerts } = payloadOf(many, origin);
  assert.match(text, /&lt;b&gt;\nand 2 more$/);
  assert.equal(alerts.length, MAX_ALERT_LINES + 2);
});

Deno.test("one cause is one line, and those that it hits later make few messages", () => {
  const plan = new AlertPlan(), reported = new Map<string, Trouble>();
  let nowMs = 0;
  const late = (subject: string, problem = "the target is full"): Trouble => ({
    kind: "backup",
    subject,
    status: "late",
    text:
      `its newest backup is ${nowMs}s old, and one is due every 1h: Cannot back up volume "${subject}_data": ${problem}`,
  });
  /** Returns the lines of the message that these troubles cause after some time. */
  const pass = (troubles: Trouble[], ms = 1) => {
    nowMs += ms;
    const due: Alert[] = plan.due({ troubles, undecided: new Set() }, {
      reported: [...reported.values()],
      afterMs: 0,
      nowMs,
    });
    for (const each of due) {
      if (each.state === "firing") reported.set(keyOf(each), each);
      else reported.delete(keyOf(each));
    }
    return due.length === 0 ? [] : payloadOf(due, origin).text.split("\n").slice(1);
  };
  const all = (names: string) => Array.from(names, (name) => late(name));
  assert.deepEqual(pass(all("abcd")), [
    "LATE 4 backups (a, b, c and 1 more): each cannot be backed up: the target is full",
  ]);
  assert.deepEqual([pass(all("abcde")), pass(all("abcdefg"))], [[], []]);
  const other = late("x", "restic is missing");
  assert.match(pass([...all("abcdefg"), other]).join(), /^LATE backup x: .*restic is missing$/);
  assert.match(pass([...all("abcdefg"), other], BATCH_MS).join(), /^LATE 3 backups \(e, f, g\)[^,]*$/);
  assert.deepEqual([pass([...all("efg"), other]), pass(all("g"))], [[], ["RESOLVED backup x"]]);
  assert.deepEqual(pass(all("g"), BATCH_MS), ["RESOLVED 6 backups (a, b, c and 3 more)"]);
  assert.deepEqual([pass([]), pass([], BATCH_MS)], [["RESOLVED backup g"], []]);
});
