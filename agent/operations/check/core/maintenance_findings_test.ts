import assert from "node:assert/strict";
import type { WorkloadState } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { fake } from "../../../../tests/support/fake.ts";
import type { ListedInstance } from "../../../cluster/core/reads.ts";
import type { LastRun, Schedule } from "../../../scheduling/cron/schedule_records.ts";
import {
  MAX_NAMED_ITEMS,
  quarantineFindings,
  renewalFindings,
  scheduleFindings,
} from "./maintenance_findings.ts";

const DAY_MS = 86_400_000;

Deno.test("a renewal is overdue after three days, and critical at the expiry", () => {
  const shop = {
    name: "example.org",
    used: true,
    problem: "port 80 is closed",
    notBeforeMs: 0n,
    renewsAtMs: BigInt(60 * DAY_MS),
    notAfterMs: BigInt(90 * DAY_MS),
  };
  const at = (day: number, ...statuses: typeof shop[]) =>
    renewalFindings(statuses, day * DAY_MS).map(({ status, text }) => `${status}: ${text}`);
  assert.deepEqual(at(62, shop), []);
  assert.deepEqual(at(64, shop), [
    "warning: its certificate expires in 26d, and the renewal is overdue: port 80 is closed",
  ]);
  assert.match(at(94, shop)[0], /^critical: its certificate expired 4d ago/);
  assert.deepEqual(at(94, { ...shop, used: false }), []);
  const withoutAuthority = { ...shop, renewsAtMs: 0n };
  assert.deepEqual([at(62, withoutAuthority).length, at(64, withoutAuthority).length], [0, 1]);
  const sibling = { ...shop, name: "www.example.org", used: false };
  assert.deepEqual([at(64, shop, sibling).length, at(64, shop, { ...sibling, problem: "" }).length], [2, 1]);
});

Deno.test("a domain without a certificate is reported once its order has failed", () => {
  const blog = { name: "blog.test", used: true, problem: "it has no address", nextAttemptMs: 1n };
  const textsOf = (changes: object) => renewalFindings([{ ...blog, ...changes }], 0).map(({ text }) => text);
  assert.deepEqual(textsOf({}), ["it has no certificate yet: it has no address"]);
  assert.deepEqual(textsOf({ problem: "", nextAttemptMs: 0n }), []);
  assert.deepEqual(textsOf({ problem: "no certificate authority is set", nextAttemptMs: 0n }), []);
  assert.deepEqual(textsOf({ used: false }), []);
});

Deno.test("a schedule is reported from its second failure in a row until a run succeeds", () => {
  const after = (statuses: WorkloadState["status"][], last: Partial<LastRun> = {}) => {
    const runs = statuses.map((status, day) => {
      const sourceRequest = { name: `report-${day}`, job: { scheduleId: "s", dueMs: BigInt(day * DAY_MS) } };
      return fake<ListedInstance>({ isLive: true, workload: { status, exitCode: 3, sourceRequest } });
    });
    const settledMs = (runs.length - 1) * DAY_MS;
    return scheduleFindings({
      all: () => [fake<Schedule>({ id: "s", request: { name: "report" } })],
      lastRun: () => fake<LastRun>({ settledMs, missed: 0, problem: "", ...last }),
    }, runs).map(({ text, remedy }) => `${text}; ${remedy}`).join();
  };
  assert.equal(after(["failed", "completed", "failed"]), "");
  assert.match(after(["failed", "failed"]), /exited with code 3; see "hypercore logs report-1"/);
  assert.equal(after(["failed", "failed", "running"]), after(["failed", "failed"]));
  assert.equal(after(["failed", "failed", "completed"]), "");
  assert.equal(after(["completed"], { missed: 1, problem: "no room" }), "");
  assert.match(after(["completed"], { missed: 2, problem: "no room" }), /did not start: no room/);
  assert.equal(after(["running"], { settledMs: DAY_MS / 2 }), "");
  assert.match(after(["running"], { settledMs: DAY_MS }), /"hypercore stop report-0"/);
});

Deno.test("what a revocation has suspended is named, the rarest kinds first", () => {
  const item = (subject: string, detail = "") => ({ node: "n1", subject, detail, suspended: true });
  const [{ text, remedy }, ...others] = quarantineFindings([
    ...Array.from({ length: MAX_NAMED_ITEMS }, (_, at) => item(`api-token/t${at}`, "admin")),
    { ...item("schedule/0a1b", 'report: box:1 at "@daily"'), name: "report" },
    { ...item("secret/db"), node: "n2", suspended: false },
  ]);
  assert.match(text, /until you confirm them: schedule\/0a1b \(report\), api-token\/t0, .* and 1 more$/);
  assert.match(remedy, /"hypercore node confirm n1"/);
  assert.deepEqual(others, []);
});
