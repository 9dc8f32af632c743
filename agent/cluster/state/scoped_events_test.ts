import assert from "node:assert/strict";
import { ClusterEvents, splitNote } from "./cluster_events.ts";
import { ScopedEvents } from "./scoped_events.ts";

const [OWN, OTHER] = ["0123456789ab", "ba9876543210"];

Deno.test("a token with a scope gets a note without its private reason, however the note is worded", async () => {
  const events = new ClusterEvents(() => 0, (id) => id === OWN ? "shop/web.1" : "blog/web.1");
  const scope = { name: "shop", covers: (name: string) => name === "shop" };
  const stream = new ScopedEvents(events).watch(scope, new AbortController().signal);
  const first = stream.next();
  events.emit("n1", { case: "note", value: `stuck: ${OWN}` }, { privateReason: `${OTHER} has the port` });
  events.emit("n1", { case: "note", value: `Cannot start ${OWN}: no such image` });
  const seen = [await first, await stream.next()].map(({ value }) => value.event.value);
  await stream.return(undefined);
  assert.deepEqual(seen, ["stuck: shop/web.1", "Cannot start shop/web.1: no such image"]);
  assert.equal(events.after(0).events[0].event?.value, "stuck: shop/web.1: blog/web.1 has the port");
});

Deno.test("in a note of 0.5.0, all that follows the first colon is private", () => {
  assert.deepEqual(splitNote("it stays: blog has the port: 80"), {
    text: "it stays",
    privateReason: "blog has the port: 80",
  });
  assert.deepEqual(splitNote("it has moved"), { text: "it has moved" });
});
