import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { VmSpawnRequestSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { poolRequest } from "./pool_request.ts";

Deno.test("only a pool with gVisor gets 8,192 processes by default", () => {
  const limitOf = (name: string, pidsLimit?: number) =>
    poolRequest(create(VmSpawnRequestSchema, { name: "base", runtime: { name }, pidsLimit })).pidsLimit;
  assert.deepEqual(
    [limitOf("runsc"), limitOf("runsc", 100), limitOf("runc"), limitOf("")],
    [8_192, 100, 0, 0],
  );
});
