import assert from "node:assert/strict";
import type { CallOptions } from "@connectrpc/connect";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import { ClusterService } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { fake, fakeClients } from "../../tests/support/fake.ts";
import type { ListedInstance } from "../cluster/core/reads.ts";
import { member, workload } from "../cluster/core/testing.ts";
import { NO_TIMEOUT } from "../cluster/peer/client.ts";
import { ClusterCalls, type ClusterCallsOptions } from "./cluster_calls.ts";

Deno.test("a workload is stopped for good even if its node does not answer the call", async () => {
  for (const code of ["unavailable", "timeout"] as const) {
    const stopped: string[] = [];
    const instance = { nodeId: "b", nodeName: "b", isSelf: false, isLive: true, workload: workload("w") };
    const calls = new ClusterCalls(fake<ClusterCallsOptions>({
      view: { find: () => instance as ListedInstance },
      membership: { members: () => new Map([["b", member("b")]]) },
      network: {
        client: fakeClients(ClusterService, () => ({
          stop: () => Promise.reject(new RuntimeError(code, "Cannot stop it")),
        })),
      },
      driver: { tombstone: ({ id }: { id: string }) => stopped.push(id) },
      schedules: { find: () => undefined },
      pools: { find: () => undefined },
    }));
    await assert.rejects(calls.stop("w"), {
      code: "unavailable",
      message: /will be stopped as soon as the node is back$/,
    });
    assert.deepEqual(stopped, ["w"], code);
  }
});

Deno.test("a stop waits for a slow node, and for the removal of volumes as long as that needs", async () => {
  const timeouts: (number | undefined)[] = [];
  const instance = { nodeId: "b", nodeName: "b", isSelf: false, isLive: true, workload: workload("w") };
  const stop = (_request: unknown, { timeoutMs }: CallOptions) => {
    timeouts.push(timeoutMs);
    return Promise.resolve({});
  };
  const calls = new ClusterCalls(fake<ClusterCallsOptions>({
    view: { find: () => instance as ListedInstance },
    membership: { members: () => new Map([["b", member("b")]]) },
    network: { client: fakeClients(ClusterService, () => ({ stop })) },
    states: { catchUp: () => Promise.resolve() },
    schedules: { find: () => undefined },
    pools: { find: () => undefined },
  }));
  await calls.stop("w", { removeVolumes: true });
  await calls.stop("w", { graceMs: 1_000 });
  await calls.stop("w", { graceMs: 1_000, isController: true });
  assert.deepEqual(timeouts, [NO_TIMEOUT, 61_000, 31_000]);
});
