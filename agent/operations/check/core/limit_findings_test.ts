import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { NodeProbeSchema } from "../../../../proto/gen/hypercore/v1/loss_pb.ts";
import type { LimitUse } from "../../../spec/limits.ts";
import { limitFindings } from "./limit_findings.ts";

const node = (name: string, ...limits: LimitUse[]) => ({
  name,
  probe: { ...create(NodeProbeSchema, { limits }), clockOffsetMs: 0 },
});
const lines = (...nodes: Parameters<typeof limitFindings>[0]) =>
  limitFindings(nodes).map(({ subject, text, remedy }) => `${subject}: ${text}; ${remedy}`);

Deno.test("a limit of a node is reported from 80 % on, with its remedy", () => {
  const cpus = (used: number) => ({ name: "vCPUs", used, max: 225, remedy: "raise --vcpu-limit" });
  assert.deepEqual(lines(node("n1", cpus(179.9)), node("n2", cpus(180)), { name: "silent" }), [
    "n2: 180 of its 225 vCPUs are in use (80 %); raise --vcpu-limit",
  ]);
});

Deno.test("a limit of the cluster is reported once, with its highest use", () => {
  const records = (used: number) => ({ name: "records", used, max: 10, remedy: "wait", isOfCluster: true });
  assert.deepEqual(lines(node("n1", records(8)), node("n2", records(9))), [
    "cluster: 9 of its 10 records are in use (90 %); wait",
  ]);
});
