import assert from "node:assert/strict";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import { VmSpawnRequestSchema } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import {
  type Absence,
  AGENT_GRACE_MS,
  decideFailover,
  type FailoverBlocker,
  type FailoverDecision,
  type FailoverFacts,
} from "./failover.ts";

const VOLUME = { type: "volume" as const, source: "pg" },
  DIRECTORY = { type: "bind" as const, source: "/srv" };
const BACKED_UP = { mounts: [VOLUME], backup: { everySeconds: 60 } };
const MIRRORED = { isMirrored: true };

const yes = (afterMs = 0) => ({ failsOver: true, afterMs } as const);
const no = (blocker: FailoverBlocker): FailoverDecision => ({ failsOver: false, ...blocker });
const PINNED = no({ reason: "pinned-folder", folder: "/srv" });
const away = (agent: Absence["agent"], writes: Absence["writes"], isCutOff = false) => (
  { ...MIRRORED, hasVolumes: true, absence: { agent, writes, isCutOff } }
);
const CRASHED = away("failed", "arriving"),
  NO_PROXY = { ...CRASHED, absence: { ...CRASHED.absence, isProxyGone: true } },
  LATER = yes(AGENT_GRACE_MS),
  HTTP = { ports: { 80: 80 } };

const ROWS: [MessageInitShape<typeof VmSpawnRequestSchema>, Partial<FailoverFacts>, FailoverDecision][] = [
  [{}, {}, yes()],
  [{}, { ...away("stopped", "ceased"), hasVolumes: false }, no({ reason: "agent-stopped" })],
  [BACKED_UP, { ...away("stopped", "ceased"), isMirrored: false }, no({ reason: "no-mirror" })],
  [{}, away("stopped", "ceased"), yes()],
  [{}, away("stopped", "unknown"), LATER],
  [HTTP, away("stopped", "arriving"), LATER],
  [{}, away("failed", "unknown"), yes()],
  [{}, away("failed", "arriving", true), yes()],
  [{}, CRASHED, LATER],
  [HTTP, CRASHED, LATER],
  [{}, NO_PROXY, LATER],
  [HTTP, NO_PROXY, yes()],
  [{}, { ...NO_PROXY, group: [create(VmSpawnRequestSchema, HTTP)] }, yes()],
  [{ sleepAfterMs: 1 }, CRASHED, yes()],
  [{}, { ...CRASHED, status: "backing-off" }, yes()],
  [{}, { ...CRASHED, dependencies: "unmoved" }, LATER],
  [{}, { ...CRASHED, dependencies: "moved" }, yes()],
  [{}, { ...NO_PROXY, dependencies: "unmoved" }, yes()],
  [{ backup: BACKED_UP.backup }, {}, yes()],
  [{ backup: BACKED_UP.backup }, { hasVolumes: true }, no({ reason: "no-mirror" })],
  [BACKED_UP, {}, no({ reason: "no-mirror" })],
  [BACKED_UP, MIRRORED, yes()],
  [{ mounts: [VOLUME] }, MIRRORED, yes()],
  [{ mounts: [VOLUME] }, {}, no({ reason: "no-mirror" })],
  [{ mounts: [VOLUME], backup: {} }, { respawns: false }, no({ reason: "no-mirror" })],
  [{ mounts: [VOLUME, DIRECTORY] }, MIRRORED, PINNED],
  [
    BACKED_UP,
    { ...MIRRORED, group: [create(VmSpawnRequestSchema, { mounts: [VOLUME, DIRECTORY] })] },
    PINNED,
  ],
  [{ mounts: [{ ...DIRECTORY, readOnly: true }] }, {}, yes()],
  [{ mounts: [{ ...DIRECTORY, pinned: false }] }, {}, yes()],
  [{}, { status: "starting" }, yes()],
  [{}, { status: "sleeping" }, yes()],
  [{}, { status: "completed" }, no({ reason: "ended" })],
  [{}, { status: "failed" }, no({ reason: "ended" })],
  [{}, { status: "stopping" }, no({ reason: "ended" })],
  [BACKED_UP, { status: "stopped" }, no({ reason: "stopped" })],
  [{ replica: { isGlobal: true }, node: "n1" }, {}, no({ reason: "global-service" })],
  [{ ...BACKED_UP, node: "n1" }, MIRRORED, no({ reason: "named-node", node: "n1" })],
  [{ constraints: ["node.name=n1"] }, {}, { ...yes(), onlyOn: "n1" }],
  [{ constraints: ["disk=ssd"] }, {}, yes()],
  [{ mounts: [VOLUME], restart: "no" }, {}, no({ reason: "restart-no" })],
  [{ ttlSeconds: 60 }, {}, no({ reason: "time-to-live" })],
  [{ ttlSeconds: 60, mounts: [VOLUME] }, MIRRORED, yes()],
  [{ job: {}, restart: "on-failure" }, {}, yes()],
  [BACKED_UP, { ...MIRRORED, respawns: false }, no({ reason: "respawn-off" })],
  [{ replica: {} }, { respawns: false }, yes()],
];

Deno.test("one rule says whether a workload fails over: when, or why not", () => {
  for (const [request, facts, expected] of ROWS) {
    const decision = decideFailover(create(VmSpawnRequestSchema, request), { isMirrored: false, ...facts });
    assert.deepEqual({ request, facts, decision }, { request, facts, decision: expected });
  }
});
