import assert from "node:assert/strict";
import { fake } from "../../tests/support/fake.ts";
import { FakeTime } from "../../tests/support/fake_time.ts";
import type { ContainerdClient } from "../containerd/client.ts";
import { pauseTask } from "./pause_task.ts";

Deno.test("a freeze that runc gives up is repeated for a limited time", async () => {
  using time = new FakeTime();
  const pauseAfter = (failures: number, reason = "OCI runtime pause failed: unable to freeze: unknown") => {
    const pause = () => failures-- > 0 ? Promise.reject(new Error(reason)) : Promise.resolve({});
    return time.run(pauseTask(fake<ContainerdClient>({ tasks: { pause } }), "db"));
  };
  await pauseAfter(3);
  await assert.rejects(pauseAfter(Infinity), /keeps waiting for a disk/);
  await assert.rejects(pauseAfter(1, "no such task"), /no such task/);
});
