import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { VmSpawnRequestSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { CreateScheduleRequestSchema } from "../../../proto/gen/hypercore/v1/schedule_pb.ts";
import { callContext } from "../../../tests/cluster/nodes.ts";
import { MAX_SCHEDULES, type Schedule } from "./schedule_records.ts";
import { scheduleService } from "./schedule_service.ts";

Deno.test("rule 8: the number of schedules is limited, and requests that cannot be scheduled are refused", async () => {
  const stored: Schedule[] = [];
  const service = scheduleService({
    schedules: { all: () => stored, add: (schedule) => Promise.resolve(void stored.push(schedule)) },
    lockName: () => Promise.reject(new Error("not needed without a name")),
    pinIfPrivileged: (request) => Promise.resolve(request),
    checkSharing: () => Promise.resolve([]),
    scheduleClock: () => 0,
    workloadSecrets: { check: () => Promise.resolve() },
    newId: () => "0123456789ab",
  });
  const call = (cron: string, fields: object) => {
    const request = create(VmSpawnRequestSchema, { imageRef: "a:1", ...fields });
    const context = callContext(new AbortController().signal);
    return Promise.resolve(service.create(create(CreateScheduleRequestSchema, { cron, request }), context));
  };
  for (
    const [cron, fields, message] of [
      ["0 0 31 2 *", {}, /never due/],
      ["@daily", { restart: "always" }, /a scheduled job must exit by itself/],
      ["@daily", { domains: ["a.example.org"] }, /new workload for each run/],
      ["@daily", { ttlSeconds: 60 }, /remove failed runs before they are reported/],
      ["@daily", { requestId: "x" }, /a dry run, a request id/],
      ["@daily", { imageRef: "" }, /image_ref/],
      ["@daily", { name: "a".repeat(51) }, /name/],
    ] as const
  ) {
    await assert.rejects(async () => await call(cron, fields), { message });
  }
  assert.equal(stored.length, 0);
  for (let i = 0; i < MAX_SCHEDULES; i++) await call("@daily", {});
  assert.equal(stored[0].request.restart, "no");
  await assert.rejects(async () => await call("@daily", {}), { code: "exhausted" });
});
