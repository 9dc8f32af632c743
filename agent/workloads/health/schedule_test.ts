import assert from "node:assert/strict";
import { healthCheck, type HealthStatus } from "../../spec/health_check.ts";
import { type CheckResult, FIRST_CHECK_MS, HealthSchedule, LAUNCH_TIMEOUT_MS } from "./schedule.ts";

const S = 1_000;
const MINUTE = 60 * S;
const defaults = healthCheck({ restarts: false }, { args: ["check"] })!.timing;

/** Runs a schedule whose checks take no time. `at` are the times of the checks, seconds since the start. */
function bench(options: { timing?: Partial<typeof defaults>; status?: HealthStatus; ageMs?: number } = {}) {
  const startMs = 5_000;
  const { status = "starting", ageMs = 0 } = options;
  const schedule = new HealthSchedule(
    { ...defaults, ...options.timing },
    { status, ageMs, nowMs: startMs, random: () => 0.5 },
  );
  const at: number[] = [];
  const check = (outcome: CheckResult["outcome"], tookMs = 0) => {
    const nowMs = schedule.nextMs;
    const action = schedule.poll(nowMs)!;
    assert.equal(action.kind, "begin");
    at.push((nowMs - startMs) / S);
    schedule.finish(action.check, { outcome, reason: "exit code 1" }, nowMs + tookMs);
    return schedule.status;
  };
  return { schedule, at, check };
}

Deno.test("the checks of a new workload become rarer until the first success", () => {
  const { at, check } = bench();
  for (let i = 0; i < 6; i++) assert.equal(check("failed"), "starting");
  assert.equal(check("passed"), "healthy");
  check("passed");
  check("passed");
  assert.deepEqual(at, [0.25, 0.75, 1.75, 3.75, 7.75, 12.75, 17.75, 17.75 + 22.5, 17.75 + 52.5]);
});

Deno.test("a workload that never passes is unhealthy after three intervals, as in Docker", () => {
  const { at, check, schedule } = bench();
  while (check("failed") === "starting");
  assert.equal(schedule.status, "unhealthy");
  assert.equal(schedule.reason, "exit code 1");
  assert.ok(at.at(-1)! >= 90 && at.at(-1)! < 95, String(at));
});

Deno.test("failures in the start period count only after a success", () => {
  const timing = { startPeriodMs: 10 * MINUTE, retries: 1 };
  const early = bench({ timing });
  for (let i = 0; i < 20; i++) assert.equal(early.check("failed"), "starting");
  assert.equal(early.check("passed"), "healthy");
  assert.equal(early.check("failed"), "unhealthy");
  assert.equal(early.check("passed"), "healthy");
});

Deno.test("a workload that wakes has its start period again, although it is still healthy", () => {
  const { check } = bench({ timing: { intervalMs: 5 * S, startPeriodMs: MINUTE }, status: "healthy" });
  for (let i = 0; i < 5; i++) assert.equal(check("failed"), "healthy");
  check("passed");
  assert.deepEqual([check("failed"), check("failed"), check("failed")], ["healthy", "healthy", "unhealthy"]);
});

Deno.test("only consecutive failures make a workload unhealthy", () => {
  const { check } = bench({ status: "healthy", ageMs: MINUTE });
  const outcomes = ["failed", "failed", "passed", "failed", "unknown", "failed", "failed"] as const;
  assert.deepEqual(outcomes.map((outcome) => check(outcome)).indexOf("unhealthy"), 6);
});

Deno.test("a hanging check is canceled, counts as failed and never overlaps with the next", () => {
  const { schedule } = bench({ timing: { retries: 1, timeoutMs: 2 * S }, status: "healthy", ageMs: MINUTE });
  const beganMs = schedule.nextMs;
  const { check } = schedule.poll(beganMs)!;
  schedule.launched(beganMs);
  assert.equal(schedule.poll(beganMs + 1_999), undefined);
  assert.deepEqual(schedule.poll(beganMs + 2_000), { kind: "cancel", check });
  assert.deepEqual([schedule.status, schedule.reason], ["unhealthy", "no result within 2 s"]);
  schedule.finish(check, { outcome: "passed", reason: "" }, beganMs + 2_001);
  assert.equal(schedule.status, "unhealthy", "a late result is ignored");
  assert.equal(schedule.nextMs, beganMs + 32_000);
});

Deno.test("the start of a check's process has its own timeout", () => {
  const { schedule } = bench({ timing: { retries: 1, timeoutMs: 2 * S }, status: "healthy", ageMs: MINUTE });
  const beganMs = schedule.nextMs;
  const { check } = schedule.poll(beganMs)!;
  assert.equal(schedule.poll(beganMs + 10 * S), undefined);
  schedule.launched(beganMs + 10 * S);
  assert.equal(schedule.nextMs, beganMs + 12 * S);
  schedule.finish(check, { outcome: "passed", reason: "" }, beganMs + 11 * S);
  const nextMs = schedule.nextMs;
  schedule.poll(nextMs);
  assert.equal(schedule.poll(nextMs + LAUNCH_TIMEOUT_MS)?.kind, "cancel");
  assert.deepEqual([schedule.status, schedule.reason], ["unhealthy", "no result within 30 s"]);
});

Deno.test("an adopted workload keeps its status, and the clock may have been changed", () => {
  assert.equal(bench({ status: "unhealthy", ageMs: MINUTE }).schedule.status, "unhealthy");
  const adopted = bench({ status: "healthy", ageMs: MINUTE });
  adopted.check("failed");
  assert.deepEqual([adopted.schedule.status, adopted.at], ["healthy", [15]]);
  const setBack = bench({ ageMs: -365 * 24 * 60 * MINUTE });
  while (setBack.check("failed") === "starting");
  assert.ok(setBack.at.at(-1)! < 95, "a clock that was set back does not prolong the start period");
  const setForward = bench({ ageMs: 365 * 24 * 60 * MINUTE });
  assert.equal(setForward.check("failed"), "starting", "one that was set forward causes no failure");
  assert.equal(setForward.at[0], FIRST_CHECK_MS / S);
});

Deno.test("flags override the image's health check, whose extreme values are limited", () => {
  const image = { args: ["check"], intervalMs: 1, timeoutMs: 10 * S, retries: 1_000_000 };
  const { test, timing } = healthCheck({ restarts: false, timeoutMs: 3 * S }, image)!;
  assert.deepEqual(test, { kind: "command", args: ["check"] });
  assert.deepEqual([timing.intervalMs, timing.timeoutMs, timing.retries], [1 * S, 3 * S, 1_000]);
  assert.equal(healthCheck({ restarts: false, test: { kind: "none" } }, image), undefined);
  assert.equal(healthCheck({ restarts: false }, undefined), undefined);
});
