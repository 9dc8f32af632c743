import assert from "node:assert/strict";
import { silentLog } from "../../../runtime/lib/log.ts";
import { fake } from "../../../tests/support/fake.ts";
import { storedEvent, withoutReason } from "../../operations/history/core/past_events.ts";
import { derivedKeys } from "../records/sealing.ts";
import { ClusterEvents } from "./cluster_events.ts";
import type { SerfMember } from "./serf_member.ts";
import { MAX_SHARED_EVENTS, MAX_SHARED_PER_NAME, SharedEvents } from "./shared_events.ts";

function node(name: string, { secret = 1 } = {}) {
  const events = new ClusterEvents(() => 0), sent: Uint8Array[] = [], clock = { nowMs: 0 };
  const shared = new SharedEvents({
    events,
    membership: {
      self: fake<SerfMember["self"]>({ name }),
      notifyAgents: (_name, payload) => void sent.push(payload),
    },
    keys: derivedKeys(() => [new Uint8Array(32).fill(secret)]),
    steadyMs: () => clock.nowMs,
    log: silentLog,
  });
  const share = (about: string) =>
    events.emit(name, { case: "note", value: "text" }, { name: about, isShared: true });
  return { events, sent, clock, shared, share };
}

Deno.test("a shared event reaches other members once, and only from a member", () => {
  const [n1, n2, stranger] = [node("n1"), node("n2"), node("x", { secret: 2 })];
  n1.share("shop");
  stranger.share("shop");
  for (const { shared } of [n1, n2]) {
    for (const payload of [n1.sent[0], n1.sent[0].slice(0, -1)]) {
      shared.received({ sourceNode: "n1", payload });
    }
    shared.received({ sourceNode: "x", payload: stranger.sent[0] });
  }
  assert.deepEqual(n2.events.after(0), n1.events.after(0));
  assert.deepEqual([n2.events.after(0).count, n2.sent], [1, []]);
});

Deno.test("a node gossips few events per minute, and fewer for one application", () => {
  const { sent, clock, share } = node("n1");
  for (let n = 0; n < 100; n++) share(`shop/web.${n}`);
  assert.equal(sent.length, MAX_SHARED_PER_NAME);
  for (let n = 0; n < 100; n++) share(`app${n}`);
  assert.equal(sent.length, MAX_SHARED_EVENTS);
  clock.nowMs = 60_000;
  share("shop");
  assert.equal(sent.length, MAX_SHARED_EVENTS + 1);
});

Deno.test("the private reason of a note stays private on other nodes, and in their history", () => {
  const [n1, n2] = [node("n1"), node("n2")];
  n1.events.emit("n1", { case: "note", value: "stuck: web" }, { privateReason: "blog", isShared: true });
  n2.shared.received({ sourceNode: "n1", payload: n1.sent[0] });
  const stored = storedEvent(n2.events.after(0).events[0], () => false);
  assert.deepEqual([stored.what, withoutReason(stored).what], ["stuck: web: blog", "stuck: web"]);
});

Deno.test("the subject of a shared note names its application, and its text does not", () => {
  const [n1, n2] = [node("n1"), node("n2")];
  const event = { case: "note", value: 'volume "blog_data" was discarded' } as const;
  for (const subject of ["shop_data", undefined]) n1.events.emit("n1", event, { subject, isShared: true });
  for (const payload of n1.sent) n2.shared.received({ sourceNode: "n1", payload });
  const names = n2.events.after(0).events.map((each) => storedEvent(each, (name) => name !== "").name);
  assert.deepEqual(names, ["shop", ""]);
});
