import assert from "node:assert/strict";
import type { StaleRoute } from "../types.ts";
import { StaleRoutes } from "./stale_routes.ts";

Deno.test("stale routes are reported at most once per second", () => {
  const reports: StaleRoute[] = [], clock = { nowMs: 0 };
  const stale = new StaleRoutes({ now: () => clock.nowMs, report: (one) => reports.push(one) });
  const one: StaleRoute = { id: "app", hostPort: 80, node: "a", reason: "not-here", detail: "" };
  stale.report(one);
  stale.report(one);
  stale.report({ ...one, node: "b" });
  assert.equal(reports.length, 2);
  clock.nowMs = 1_000;
  stale.report(one);
  assert.equal(reports.length, 3);
  for (let n = 0; n < 5_000; n++) stale.report({ ...one, node: `${n}` });
  assert.equal(reports.length, 5_003);
});
