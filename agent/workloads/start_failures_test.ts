import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { VmSpawnRequestSchema } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { ExecStartError } from "../../runtime/io/exec_error.ts";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import { FakeTime } from "../../tests/support/fake_time.ts";
import { FAILURE_MS, StartFailures } from "./start_failures.ts";

Deno.test("only failures that may be due to the node count against it", async () => {
  using time = new FakeTime();
  const failures = new StartFailures(), request = create(VmSpawnRequestSchema);
  const errors = {
    device: new RuntimeError("precondition", "it has no such device"),
    command: new ExecStartError("executable file not found", 127),
    secret: new RuntimeError("not-found", "there is no such secret"),
    slow: new RuntimeError("timeout", "containerd does not answer"),
  };
  for (let count = 0; count < 2; count++) {
    for (const [id, error] of Object.entries(errors)) failures.add(id, { request, error });
  }
  assert.deepEqual(failures.list().map(({ request, count }) => [request.workloadId, count]), [["device", 2]]);
  await time.tick(FAILURE_MS + 1);
  assert.deepEqual(failures.list(), []);
});
