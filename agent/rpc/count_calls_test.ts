import assert from "node:assert/strict";
import { Code, ConnectError, createClient, createRouterTransport } from "@connectrpc/connect";
import { ClusterService } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { WorkloadService } from "../../proto/gen/hypercore/v1/workload_pb.ts";
import { cannot, RuntimeError } from "../../runtime/lib/errors.ts";
import { silentLog } from "../../runtime/lib/log.ts";
import { type CallOutcome, codeName, countCalls } from "./count_calls.ts";
import { translateErrors } from "./errors.ts";

Deno.test("each call is counted once with its outcome", async () => {
  const outcomes: CallOutcome[] = [];
  const transport = createRouterTransport(({ service }) => {
    service(ClusterService, {
      list: () => ({}),
      stop: () => Promise.reject(cannot("stop", "exhausted", "too many at once")),
    });
    service(WorkloadService, {
      async *streamLogs({ id }) {
        yield { data: new Uint8Array(1) };
        if (id === "bad") throw new RuntimeError("not-found", "Cannot find it", { isWhole: true });
      },
    });
  }, { router: { interceptors: [countCalls((each) => outcomes.push(each)), translateErrors(silentLog)] } });
  const cluster = createClient(ClusterService, transport),
    workloads = createClient(WorkloadService, transport);
  await cluster.list({});
  await assert.rejects(
    cluster.stop({ id: "x" }),
    (error) => ConnectError.from(error).code === Code.ResourceExhausted,
  );
  for await (const _ of workloads.streamLogs({ id: "good" }));
  await assert.rejects(async () => {
    for await (const _ of workloads.streamLogs({ id: "bad" }));
  });
  assert.deepEqual(outcomes.map(({ method, code }) => `${method} ${code}`), [
    "ClusterService/List ok",
    "ClusterService/Stop resource_exhausted",
    "WorkloadService/StreamLogs ok",
    "WorkloadService/StreamLogs not_found",
  ]);
});

Deno.test("error codes have the protocols' names", () => {
  assert.equal(codeName(Code.ResourceExhausted), "resource_exhausted");
  assert.equal(codeName(Code.Internal), "internal");
});

Deno.test("an abandoned stream is counted as canceled", async () => {
  const outcomes: CallOutcome[] = [];
  async function* endless() {
    for (;;) yield await Promise.resolve(1);
  }
  const request = { method: WorkloadService.method.streamLogs };
  const call = countCalls((each) => outcomes.push(each))(() =>
    Promise.resolve({ stream: true, message: endless() } as never)
  );
  for await (const _ of (await call(request as never)).message as AsyncIterable<number>) break;
  assert.deepEqual(outcomes, [{ method: "WorkloadService/StreamLogs", code: "canceled" }]);
});
