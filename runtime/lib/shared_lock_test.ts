import assert from "node:assert/strict";
import { SharedLock } from "./shared_lock.ts";

Deno.test("operations that share a lock overlap; others run alone, in order", async () => {
  const lock = new SharedLock();
  const events: string[] = [];
  const work = (name: string) => async () => {
    events.push(name);
    await new Promise((resolve) => setTimeout(resolve));
    events.push(`/${name}`);
  };
  const failing = lock.run(() => Promise.reject(new Error("no")));
  const all = [lock.share(work("a")), lock.share(work("b")), lock.run(work("C")), lock.run(work("D"))];
  await Promise.all([assert.rejects(failing, /no/), ...all, lock.share(work("e"))]);
  assert.deepEqual(events, ["a", "b", "/a", "/b", "C", "/C", "D", "/D", "e", "/e"]);
});
