import assert from "node:assert/strict";
import { EventFanout, MAX_CHANNEL_ITEMS, MAX_EVENT_READERS } from "./channel.ts";

Deno.test("rule 8: readers of events are limited, slow ones disconnected", async () => {
  const events = new EventFanout<number>();
  const end = new AbortController();
  const readers = Array.from({ length: MAX_EVENT_READERS }, () => events.watch(end.signal));
  assert.equal(events.readers, MAX_EVENT_READERS);
  assert.throws(() => events.watch(end.signal), { code: "exhausted" });
  events.publish(7);
  for (const { value } of await Promise.all(readers.map((reader) => reader.next()))) assert.equal(value, 7);

  // The first reader stays open but stops reading; all others end.
  const [slow, ...others] = readers;
  await Promise.all(others.map((reader) => reader.return(undefined)));
  assert.equal(events.readers, 1);
  for (let n = 0; n <= MAX_CHANNEL_ITEMS; n++) events.publish(n);
  await assert.rejects(slow.next(), /^RuntimeError: Cannot follow events: the reader fell too far behind$/);
  assert.equal(events.readers, 0);
  assert.equal(events.cutOff, 1);
});

Deno.test("an abort removes also readers that never started", () => {
  const events = new EventFanout<number>();
  const end = new AbortController();
  events.watch(end.signal);
  end.abort();
  events.watch(end.signal);
  assert.equal(events.readers, 0);
});
