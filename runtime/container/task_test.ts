import assert from "node:assert/strict";
import { setImmediate } from "node:timers/promises";
import { Status } from "../../proto/gen/containerd/v1/types/task_pb.ts";
import { fake } from "../../tests/support/fake.ts";
import { RuntimeError } from "../lib/errors.ts";
import { silentLog } from "../lib/log.ts";
import type { EngineContext } from "./context.ts";
import { endTask } from "./task.ts";

Deno.test("a shim that dies during a stop fails the stop, not the agent", async () => {
  const tasks = {
    get: () => Promise.resolve({ process: { status: Status.RUNNING, pid: 1 } }),
    wait: () => Promise.reject(new RuntimeError("failed", "the shim is gone")),
    kill: () => setImmediate({}),
  };
  const client = fake<EngineContext["client"]>({ tasks });
  const options = { stopSignal: 15, graceMs: 1_000 };
  await assert.rejects(
    endTask(
      {
        client,
        vms: fake<EngineContext["vms"]>({ prepareKill: () => 9, isSuspended: () => false }),
        io: {} as EngineContext["io"],
        runtimeStateRoot: "",
        log: silentLog,
      },
      "a",
      options,
    ),
    /the shim is gone/,
  );
});
