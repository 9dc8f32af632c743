import assert from "node:assert/strict";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import { VmSpawnRequestSchema } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import {
  decideFailover,
  type FailoverDecision,
  type FailoverFacts,
  type FailoverObstacle,
} from "./failover.ts";

const VOLUME = { type: "volume", source: "pg" }, FOLDER = { type: "bind", source: "/srv" };
const RESTORED = { mounts: [VOLUME], backup: { restoreAfterSeconds: 60 } };
const MIRRORED = { isMirrored: true };

const yes = (
  data: "none" | "mirror" | "backup",
  afterMs = 0,
) => ({ failsOver: true, data, afterMs } as const);
const no = (obstacle: FailoverObstacle): FailoverDecision => ({ failsOver: false, ...obstacle });
const PINNED = no({ reason: "pinned-folder", folder: "/srv" });

const ROWS: [MessageInitShape<typeof VmSpawnRequestSchema>, Partial<FailoverFacts>, FailoverDecision][] = [
  [{}, {}, yes("none")],
  [{ backup: RESTORED.backup }, {}, yes("none")],
  [{ backup: RESTORED.backup }, { hasVolumes: true }, yes("backup", 60_000)],
  [RESTORED, {}, yes("backup", 60_000)],
  [RESTORED, MIRRORED, yes("mirror")],
  [{ mounts: [VOLUME] }, MIRRORED, yes("mirror")],
  [{ mounts: [VOLUME] }, {}, no({ reason: "manual-restore" })],
  [{ mounts: [VOLUME], backup: {} }, { respawns: false }, no({ reason: "manual-restore" })],
  [{ mounts: [VOLUME, FOLDER] }, MIRRORED, PINNED],
  [RESTORED, { ...MIRRORED, group: [create(VmSpawnRequestSchema, { mounts: [VOLUME, FOLDER] })] }, PINNED],
  [{ mounts: [{ ...FOLDER, readOnly: true }] }, {}, yes("none")],
  [{ mounts: [{ ...FOLDER, pinned: false }] }, {}, yes("none")],
  [{}, { status: "starting" }, yes("none")],
  [{}, { status: "sleeping" }, yes("none")],
  [{}, { status: "completed" }, no({ reason: "ended" })],
  [{}, { status: "failed" }, no({ reason: "ended" })],
  [{}, { status: "stopping" }, no({ reason: "ended" })],
  [RESTORED, { status: "stopped" }, no({ reason: "stopped" })],
  [{ replica: { isGlobal: true }, node: "n1" }, {}, no({ reason: "global-service" })],
  [{ ...RESTORED, node: "n1" }, MIRRORED, no({ reason: "named-node", node: "n1" })],
  [{ constraints: ["node.name=n1"] }, {}, { ...yes("none"), onlyOn: "n1" }],
  [{ constraints: ["disk=ssd"] }, {}, yes("none")],
  [{ mounts: [VOLUME], restart: "no" }, {}, no({ reason: "restart-no" })],
  [{ job: {}, restart: "on-failure" }, {}, yes("none")],
  [RESTORED, { respawns: false }, no({ reason: "respawn-off" })],
  [{ replica: {} }, { respawns: false }, yes("none")],
];

Deno.test("one rule says whether a workload fails over: how and when, or why not", () => {
  for (const [request, facts, expected] of ROWS) {
    const decision = decideFailover(create(VmSpawnRequestSchema, request), { isMirrored: false, ...facts });
    assert.deepEqual({ request, facts, decision }, { request, facts, decision: expected });
  }
});
