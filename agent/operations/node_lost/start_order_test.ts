import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import {
  VmSpawnRequestSchema,
  WorkloadStateSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import { StartOrder } from "./start_order.ts";

Deno.test("a replica of a lost node waits until its dependency is healthy, or will not start", async () => {
  const [web, db] = ["web", "db"].map((service) => ({
    request: create(VmSpawnRequestSchema, { replica: { application: "shop", service } }),
  }));
  const instances: ListedInstance[] = [];
  const order = new StartOrder([web, db], {
    core: { replicas: () => instances },
    requestRecords: {
      dependenciesOf: ({ service }) => service === "web" ? [{ service: "db", condition: "healthy" }] : [],
    },
  });
  /** Starts to wait for the dependencies of web, and returns whether there was one. `meanwhile` must end the wait. */
  const hasWaited = async (meanwhile?: () => void) => {
    let isWaiting = false;
    const onWait = () => {
      isWaiting = true;
      meanwhile!();
    };
    await order.awaitDependencies(web, { onWait, signal: new AbortController().signal });
    return isWaiting;
  };
  assert(order.rankOf(db) < order.rankOf(web));
  assert(await hasWaited(() => order.finish(db)));
  assert(!await hasWaited());

  const workload = create(WorkloadStateSchema, {
    status: "running",
    health: "starting",
    sourceRequest: db.request,
  });
  instances.push({ isLive: true, workload } as ListedInstance);
  assert(await hasWaited(() => workload.health = "healthy"));
  assert(!await hasWaited());
});
