import assert from "node:assert/strict";
import { renewalPreview } from "./renewal_preview.ts";

const DAY_MS = 86_400_000;
const SHOP = { name: "shop.test", renewsAtMs: BigInt(60 * DAY_MS), notAfterMs: BigInt(90 * DAY_MS) };

Deno.test("a renewal's preview warns only of an early order, a rate limit or a failure", () => {
  const at = (day: number, { problem = "", pausedUntilMs = 0 } = {}) =>
    renewalPreview({ ...SHOP, problem }, { nowMs: day * DAY_MS, pausedUntilMs });
  assert.match(at(10).warnings.join(), /^the cluster would renew the certificate by itself in 50 days/);
  assert.deepEqual(at(70).warnings, []);
  assert.match(at(70).notes.join(), /valid for 20 days/);
  assert.doesNotMatch(at(91).notes.join(), /valid for/);
  assert.deepEqual(at(70, { problem: "port 80 is closed", pausedUntilMs: 71 * DAY_MS }).warnings, [
    "a rate limit of the certificate authority delays the order by 24 hours",
    "the order may fail like the last one: port 80 is closed",
  ]);
});
