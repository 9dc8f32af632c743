import assert from "node:assert/strict";
import { fake } from "../../../../tests/support/fake.ts";
import type { ListedInstance } from "../../../cluster/core/reads.ts";
import { reportedInstance } from "../../../cluster/core/reported_instance.ts";
import { MAX_MOVE_REASONS, moveFindings } from "./move_findings.ts";

function draining(slot: number, reason: string, { isBlocked = false, isLive = true } = {}): ListedInstance {
  const sourceRequest = { replica: { application: "shop", service: "web", slot } };
  const workload = { sourceRequest, pendingMove: { cause: "drain" as const, reason, isBlocked } };
  return fake<ListedInstance>({ nodeId: "id2", nodeName: "n2", isLive, workload });
}

Deno.test("a drain in progress is one note, and a dead node's drain is not reported", () => {
  const findings = moveFindings([draining(1, "it waits"), draining(2, "it waits")]);
  assert.deepEqual(findings.map(({ status, isNote }) => [status, isNote]), [["ok", true]]);
  assert.match(findings[0].text, /web.1.*web.2 must still leave n2, which is being drained: it waits$/);
  assert.deepEqual(moveFindings([draining(1, "no node", { isBlocked: true, isLive: false })]), []);
});

Deno.test("a job that has ended since the drain's last attempt is not reported", () => {
  const job = draining(1, "it is a job, which would run twice", { isBlocked: true });
  job.workload.status = "completed";
  assert.deepEqual(moveFindings([job]), []);
});

Deno.test("a new instance that has failed beside the serving old instance is a warning", () => {
  const predecessor = draining(1, "the move is in progress");
  const best = fake<ListedInstance>({ nodeName: "n3", workload: { status: "backing-off" }, predecessor });
  const [{ status, subject, text }] = moveFindings([reportedInstance(best)]);
  assert.deepEqual([status, subject], ["warning", "n2"]);
  assert.match(text, /its new instance on n3 is backing-off$/);
});

Deno.test("blocked moves are one warning, which names a few reasons and the remedy", () => {
  const blocked = Array.from(
    { length: 100 },
    (_, at) => draining(at + 2, `reason ${at}`, { isBlocked: true }),
  );
  const [finding, ...others] = moveFindings([draining(1, "it waits"), ...blocked]);
  assert.deepEqual([finding.status, others], ["warning", []]);
  assert.match(finding.text, new RegExp(`^shop/web.2 .*reason 0; .*; ${100 - MAX_MOVE_REASONS} more moves`));
  assert.match(finding.remedy, /hypercore node uncordon n2/);
});

Deno.test("a workload that cannot leave a failing disk gets a remedy about that disk", () => {
  const instance = draining(1, "no node has enough memory", { isBlocked: true });
  instance.workload.pendingMove!.cause = "failing-volume";
  assert.match(moveFindings([instance])[0].remedy, /^repair the disk of n2 or free space on it/);
});
