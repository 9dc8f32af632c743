import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { ServiceReleaseSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { fake } from "../../../tests/support/fake.ts";
import type { NodeSummary } from "../../cluster/core/reads.ts";
import { FEATURE_LEVEL, TAG } from "../../cluster/core/tags.ts";
import { MAX_SCHEDULES } from "../../scheduling/cron/schedule_records.ts";
import { requireSchedulesFit } from "./schedule_limits.ts";

const JOB = create(ServiceReleaseSchema, {
  service: { name: "job", template: { imageRef: "job:1" }, schedule: { cron: "@daily" } },
});

function deploy({ level = FEATURE_LEVEL, standaloneSchedules = 0, isDeployed = false }): void {
  const header = { tags: { [TAG.featureLevel]: String(level) } };
  const node = fake<NodeSummary>({
    id: "n2",
    name: "n2",
    isSelf: false,
    kind: "hypercore",
    life: "live",
    header,
  });
  requireSchedulesFit("shop", [JOB], {
    store: { names: new Set(["shop"]), desiredReleases: () => isDeployed ? [JOB] : [], standaloneSchedules },
    core: { nodes: () => [node], isMember: () => true },
    scope: undefined,
    action: "deploy",
  });
}

Deno.test("a member of 0.6.0 prevents a new scheduled service, but no other change of its application", () => {
  assert.throws(() => deploy({ level: 2 }), /a scheduled service needs a newer release.*upgrade n2/);
  deploy({ level: 2, isDeployed: true });
});

Deno.test("scheduled services count towards the limit of schedules", () => {
  deploy({ standaloneSchedules: MAX_SCHEDULES - 1 });
  assert.throws(
    () => deploy({ standaloneSchedules: MAX_SCHEDULES }),
    /the limit of 256 schedules is reached/,
  );
});
