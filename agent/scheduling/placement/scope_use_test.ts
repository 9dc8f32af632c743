import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { WorkloadStateSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { fake } from "../../../tests/support/fake.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import { scopeUse, type UseSources } from "./scope_use.ts";

Deno.test("a sandbox of an unreachable node counts until its deadline, and a paused one for ever", () => {
  const cases = [["running", 2_000n, 1], ["running", 500n, 0], ["paused", 0n, 1]] as const;
  for (const [status, expiresAtMs, replicas] of cases) {
    const job = { pool: "acme-base" };
    const sourceRequest = { name: "acme-base--0123456789ab", imageRef: "box:1", job, expiresAtMs };
    const workload = create(WorkloadStateSchema, { status, claimedAtMs: 1n, sourceRequest });
    const list = () => [fake<ListedInstance>({ isLive: false, workload })];
    const sources = fake<UseSources>({ core: { list }, apps: { names: new Set<string>() } });
    const { planned } = scopeUse("acme-*", { ...sources, reserved: [], nowMs: 1_000 });
    assert.equal(planned.replicas, replicas, `${status} until ${expiresAtMs}`);
  }
});
