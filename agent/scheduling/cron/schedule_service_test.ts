import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import {
  type VmSpawnRequest,
  VmSpawnRequestSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { CreateScheduleRequestSchema } from "../../../proto/gen/hypercore/v1/schedule_pb.ts";
import { callContext } from "../../../tests/cluster/nodes.ts";
import { fake } from "../../../tests/support/fake.ts";
import { TAG } from "../../cluster/core/tags.ts";
import type { Schedule } from "./schedule_records.ts";
import { MAX_SCHEDULES, scheduleService, type ScheduleServiceOptions } from "./schedule_service.ts";

Deno.test("rule 8: the number of schedules is limited, and requests that cannot be scheduled are refused", async () => {
  const stored: Schedule[] = [];
  const service = scheduleService({
    schedules: { list: () => stored, add: (schedule) => Promise.resolve(void stored.push(schedule)) },
    core: fake<ScheduleServiceOptions["core"]>({}),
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

Deno.test("a schedule beyond the limits of release 0.5.0 is rejected until all members are upgraded", async () => {
  const createWith = async (length: number, level: string) => {
    const header = { tags: { [TAG.featureLevel]: level } };
    const service = scheduleService(fake<ScheduleServiceOptions>({
      core: {
        nodes: () => [{ id: "2", name: "n2", isSelf: false, kind: "hypercore", life: "live", header }],
      },
      schedules: { list: () => [], add: () => Promise.resolve() },
      lockName: () => Promise.reject(new Error("not needed without a name")),
      pinIfPrivileged: (request: VmSpawnRequest) => Promise.resolve(request),
      checkSharing: () => Promise.resolve([]),
      scheduleClock: () => 0,
      workloadSecrets: { check: () => Promise.resolve() },
      newId: () => "0123456789ab",
    }));
    const mounts = Array.from(
      { length },
      (_, at) => ({ type: "volume", source: `v${at}`, target: `/v${at}` }),
    );
    const request = { imageRef: "a:1", backup: {}, mounts };
    const context = callContext(new AbortController().signal);
    await service.create(create(CreateScheduleRequestSchema, { cron: "@daily", request }), context);
  };
  await assert.rejects(createWith(9, "1"), {
    code: "precondition",
    message: /^Cannot create the schedule: .* more than 8 volumes .* first upgrade n2$/,
  });
  await createWith(8, "1");
  await createWith(9, "2");
});
