import assert from "node:assert/strict";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import { VmSpawnRequestSchema } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import {
  type Absence,
  AGENT_GRACE_MS,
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
const away = (agent: Absence["agent"], writes: Absence["writes"], isCutOff = false) => (
  { ...MIRRORED, hasVolumes: true, absence: { agent, writes, isCutOff } }
);
const CRASHED = away("failed", "arriving"),
  NO_PROXY = { ...CRASHED, absence: { ...CRASHED.absence, isProxyGone: true } },
  LATER = yes("mirror", AGENT_GRACE_MS),
  HTTP = { ports: { 80: 80 } };

const ROWS: [MessageInitShape<typeof VmSpawnRequestSchema>, Partial<FailoverFacts>, FailoverDecision][] = [
  [{}, {}, yes("none")],
  [{}, { ...away("stopped", "ceased"), hasVolumes: false }, no({ reason: "agent-stopped" })],
  [RESTORED, { ...away("stopped", "ceased"), isMirrored: false }, no({ reason: "agent-stopped" })],
  [{}, away("stopped", "ceased"), yes("mirror")],
  [{}, away("stopped", "unknown"), LATER],
  [HTTP, away("stopped", "arriving"), LATER],
  [{}, away("failed", "unknown"), yes("mirror")],
  [{}, away("failed", "arriving", true), yes("mirror")],
  [{}, CRASHED, LATER],
  [HTTP, CRASHED, LATER],
  [{}, NO_PROXY, LATER],
  [HTTP, NO_PROXY, yes("mirror")],
  [{}, { ...NO_PROXY, group: [create(VmSpawnRequestSchema, HTTP)] }, yes("mirror")],
  [{ sleepAfterMs: 1 }, CRASHED, yes("mirror")],
  [{}, { ...CRASHED, status: "backing-off" }, yes("mirror")],
  [{}, { ...CRASHED, dependencies: "unmoved" }, LATER],
  [{}, { ...CRASHED, dependencies: "moved" }, yes("mirror")],
  [{}, { ...NO_PROXY, dependencies: "unmoved" }, yes("mirror")],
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
