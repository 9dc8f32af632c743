import assert from "node:assert/strict";
import { ClusterEvents, MAX_PAST_EVENTS } from "./cluster_events.ts";

Deno.test("a note names workloads instead of their ids, unless that is ambiguous", () => {
  const events = new ClusterEvents(() => 0, (id) => id.startsWith("a") ? "shop/web.1" : "");
  const texts = ["workload aaaaaaaaaaaa waits for bbbbbbbbbbbb", '"shop/web.1" belongs to aaaaaaaaaaaa'];
  for (const value of texts) events.emit("n1", { case: "note", value });
  assert.deepEqual(events.after(0).events.map(({ name, event }) => [name, event?.value]), [
    ["shop/web.1", "workload shop/web.1 waits for bbbbbbbbbbbb"],
    ["shop/web.1", texts[1]],
  ]);
});

Deno.test("past events are kept up to a limit", () => {
  const events = new ClusterEvents(() => 0);
  assert.deepEqual(events.after(0), { events: [], count: 0 });
  const total = MAX_PAST_EVENTS + 3;
  for (let n = 1; n <= total; n++) events.emit("n1", { case: "note", value: `${n}` });
  const all = events.after(0);
  assert.deepEqual([all.count, all.events.length], [total, MAX_PAST_EVENTS]);
  assert.equal(all.events[0].event?.value, "4");
  assert.deepEqual(events.after(total - 1).events.map(({ event }) => event?.value), [`${total}`]);
  assert.deepEqual(events.after(total).events, []);
});
