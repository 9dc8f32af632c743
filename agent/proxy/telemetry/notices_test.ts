import assert from "node:assert/strict";
import { Counters } from "./counters.ts";
import { MAX_NOTICES, type Notice, Notices } from "./notices.ts";

Deno.test("rule 8: notices of a worker are rate-limited", () => {
  let nowMs = 0;
  const posted: Notice[] = [];
  const counters = new Counters();
  const notices = new Notices({ counters, now: () => nowMs, post: (notice) => void posted.push(notice) });
  for (let n = 0; n < 3 * MAX_NOTICES; n++) notices.warn(`key ${n >> 1}`, "message", { n });
  assert.equal(posted.length, MAX_NOTICES);
  nowMs += 60_000;
  for (let n = 0; n < 10; n++) notices.fault(new Error(`fault ${n}`));
  assert.equal(posted.length, MAX_NOTICES + 1);
  assert.match(String(posted.at(-1)!.fields.stack), /fault 0/);
  assert.equal(counters.snapshot().faults, 10);
});
