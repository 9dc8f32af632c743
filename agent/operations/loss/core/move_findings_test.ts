import assert from "node:assert/strict";
import { fake } from "../../../../tests/support/fake.ts";
import type { ListedInstance } from "../../../cluster/state/core/reads.ts";
import { MAX_MOVE_REASONS, moveFindings } from "./move_findings.ts";

function draining(slot: number, reason: string, { isBlocked = false, isLive = true } = {}): ListedInstance {
  const sourceRequest = { replica: { application: "shop", service: "web", slot } };
  const workload = { sourceRequest, pendingMove: { cause: "drain", reason, isBlocked } };
  return fake<ListedInstance>({ nodeId: "id2", nodeName: "n2", isLive, workload });
}

Deno.test("a drain in progress is one note, and a dead node's drain is not reported", () => {
  const findings = moveFindings([draining(1, "it waits"), draining(2, "it waits")]);
  assert.deepEqual(findings.map(({ status, isNote }) => [status, isNote]), [["ok", true]]);
  assert.match(findings[0].text, /web.1.*web.2 must still leave n2, which is being drained: it waits$/);
  assert.deepEqual(moveFindings([draining(1, "no node", { isBlocked: true, isLive: false })]), []);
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
